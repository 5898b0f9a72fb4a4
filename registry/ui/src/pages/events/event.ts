import type { Api } from "../../lib/schema";

export type UserEvent = Api["EventObject"];
