/** The objects of the HTTP API by their names in its OpenAPI document. `make ui-types` writes `openapi.d.ts`. */

import type { components } from "./openapi";

export type Api = components["schemas"];
