/** The client of `/v1/release/`, and the addresses of its pages. */

import { writeDenial } from "../../lib/access/guard";
import { get, inquire, path, request, type Query } from "../../lib/api";
import { router } from "../../lib/router.svelte";
import type { Api } from "../../lib/schema";
import { t } from "./words";

export type Application = Api["ApplicationObject"];
export type Release = Api["ReleaseObject"];
export type Override = Api["OverrideObject"];
export type Rollout = Api["RolloutObject"];
export type Status = Api["ReleaseStatusObject"];
export type Plan = Api["ReleasePlanObject"];
export type Difference = Omit<Api["ReleaseComparisonObject"], "Lines">;

/** A value is missing if the name does not exist on that side, or if it contains a secret. */
export type Change = Api["ReleaseChangeObject"];

/** `Time` is missing if the instance has not reported. */
export type Report = Api["ReleaseReportObject"];

/** A change of one application that the user wants to release. */
export interface Proposal {
  app: string;
  title: string;
  body: Pick<Api["ReleaseBody"], "Set" | "Unset" | "Rollback" | "Resume">;
  /** For a rollback: the release that the page has shown, and whether that waits for approval. */
  undoes?: number;
  isRejection?: boolean;
  /** Called once it is released. */
  done?: () => void;
}

/** The name of the draft of a value; without `name`, of a new value. */
export const valueDraft = (app: string, profiles: string[], name = ""): string => `value/${app}/${profiles.join()}/${name}`;

export const undoing = (app: string, number: number, isRejection = false): Proposal => ({
  app,
  title: t(isRejection ? "rejectNumber" : "takeBack", { number: String(number) }),
  body: { Rollback: { Application: app } },
  undoes: number,
  isRejection,
});

/** Rights are rules for names of keys: see `registry/features/appconfig/tables/permissions.py`. */
export const rollbackDenial = (app: string): string => writeDenial("key", `config/${app}/rollback`);
export const rejectionDenial = (app: string): string => writeDenial("key", `approvals/${app}`) && rollbackDenial(app);
export const changeDenial = (app: string): string => writeDenial("key", `config/${app}/`, "all");

export const releaseAddress = (app: string, number: number): string => router.to("applications", app, { tab: "releases", release: String(number) });

export const applications = (query: Query = {}, init: RequestInit = {}) => get<Application[]>("/v1/release/applications", query, init);

/** The releases of an application, the newest first; with "", all. */
export const releasesOf = (app: string) => get<Release[]>("/v1/release/list", { app: app || undefined });

/** What became of a release for an application; by default of its last release. */
export const rolloutOf = (app: string, release?: number) => get<Rollout>(path("/v1/release/rollout", app), { release });

export const isUnfinished = (state: Rollout["State"]): boolean => state === "waiting" || state === "running";
export const isPublished = (state: Rollout["State"]): boolean => ["applied", "promoted", "untried"].includes(state);

const { rawJSON } = JSON as { rawJSON?: (text: string) => unknown };

/** Reads a response with configured values. A number such as 1.10, or one of 64 bits, keeps its digits for `textOf`. */
export const exactly = async <T>(response: Response): Promise<T> =>
  JSON.parse(await response.text(), (_, value, context?: { source: string }) =>
    rawJSON && context && typeof value === "number" && String(value) !== context.source ? rawJSON(context.source) : value,
  );

/** Text has quotes, so that `"80"` and `80` differ. */
export const textOf = (value: unknown, indent = 0): string => JSON.stringify(value, null, indent);

export interface Setting {
  Value: unknown;
  Key: string;
  Masked?: true;
}

/** Changes when a setting gets another value or source. */
export const stampOf = ({ Key, Value }: Setting): string => textOf([Key, Value]);

/** The profile of the override or secret that sets a value, with "" for all. Undefined if a file sets it. */
export function overriddenFor({ Key }: Setting): string | undefined {
  const label = /^(?:override|secret \S+) \((.*)\)$/s.exec(Key)?.[1];
  return label === "default" ? "" : label;
}

/** The merged values with their origins. Secrets stay on the servers. */
export async function settingsOf(app: string, query: Query): Promise<{ settings: [string, Setting][]; digest: string | null; release: number }> {
  const response = await request(path("/v1/appconfig", app), { ...query, masked: true, origins: true });
  return { settings: Object.entries(await exactly<Record<string, Setting>>(response)), ...versionOf(response) };
}

export const versionOf = ({ headers }: Response) => ({ digest: headers.get("X-Registry-Digest"), release: Number(headers.get("X-Registry-Release")) });

export const difference = (number: number, app: string) =>
  request(path("/v1/release/diff", String(number)), { app: app || undefined }).then(exactly<Api["ReleaseComparisonObject"]>);

export const planOf = (body: Api["ReleaseBody"]): Promise<Plan> => inquire("/v1/release/plan", body).then(exactly<Plan>);

/**
 * Plans a request, and returns it as it must be sent. A rollback names the shown release only if it
 * would otherwise be about another, because `Release` needs a finished upgrade.
 */
export async function plannedFor(body: Api["ReleaseBody"], undoes?: number): Promise<{ body: Api["ReleaseBody"]; plan: Plan }> {
  const plan = await planOf(body);
  const ending = [plan.Undoes, ...(plan.AlsoEnds ?? [])];
  if (!undoes || !plan.Undoes || ending.every((each) => each === undoes)) return { body, plan };
  const named = { ...body, Rollback: { ...body.Rollback!, Release: undoes } };
  try {
    return { body: named, plan: await planOf(named) };
  } catch (problem) {
    if (ending.includes(undoes)) return { body, plan };
    throw problem;
  }
}

export const overridesOf = async (app: string): Promise<{ value: Override[] }> => ({
  value: await request(path("/v1/release/overrides", app)).then(exactly<Override[]>),
});
