/** The client of `/v1/release/`, and the addresses of its pages. */

import { writeDenial } from "../../lib/access/guard";
import { ownRights } from "../../lib/access/rights";
import { get, path, request, send, type Query } from "../../lib/api";
import { router } from "../../lib/router.svelte";
import type { Api } from "../../lib/schema";
import { t } from "./words";

/** The layers that all applications have. It is released like one of them. */
export const SHARED = "_shared";

const CAUSES_TIMEOUT_MS = 3000;

export type Application = Api["ApplicationObject"];
export type Release = Api["ReleaseObject"];

/** A value is missing if the name does not exist on that side, or if it contains a secret. */
export type Change = Api["ReleaseChangeObject"];
export type Difference = Omit<Api["ReleaseComparisonObject"], "Lines" | "Warnings">;
export type Plan = Api["ReleasePlanObject"];

/** `Time` is missing if the instance has not reported. */
export type Report = Api["ReleaseReportObject"];

export type Override = Api["OverrideObject"];
export type Rollout = Api["RolloutObject"];
export type Verb = "pause" | "resume" | "approve" | "promote" | "abort";
export type Status = Api["ReleaseStatusObject"];

/** A return to a release: of one application, or with "" of all that it has. */
export interface Target {
  release: Release;
  app: string;
  /** The release that it is meant to undo. */
  undone?: Release;
  /** The profiles of running instances, if it changes none of their values. */
  missed?: string[];
  /** A release that is blamed for a failure, and that it does not undo. */
  suspect?: number;
  restoresSecrets?: boolean;
}

/** Rights are rules for names of keys: see `registry/features/appconfig/store/rights.py`. */
const rightDenial = (app: string, right: "rollback" | "approve") => writeDenial("key", `config/${app}/${right}`);

export const rollbackDenial = (apps: string[]): string => apps.map((app) => rightDenial(app, "rollback")).find(Boolean) ?? "";

export const approvable = ({ Unapproved }: Rollout): string[] => Unapproved.filter((app) => !rightDenial(app, "approve"));

/** Follows `rollouts/commands.py`. Only the servers know which layers the release has changed. */
export function steeringDenial(verb: Verb, { Applications, Unapproved, MayPromote }: Rollout): string {
  const unlessAny = (denials: string[]) => (denials.includes("") ? "" : (denials[0] ?? ""));
  if (verb === "approve" && !Unapproved.length) return t("approvalAbout", { apps: t("hiddenApps") });
  if (verb === "approve") return unlessAny(Unapproved.map((app) => rightDenial(app, "approve")));
  if (MayPromote || ownRights()?.Mode !== "enforce") return "";
  return verb === "promote" || !Applications.length ? t("promoteDenied") : unlessAny(Applications.map((app) => rightDenial(app, "rollback")));
}

export const releaseAddress = (app: string, number: number): string => router.to("applications", app, { tab: "releases", release: String(number) });

export const applications = (query: Query = {}, init: RequestInit = {}) => get<Application[]>("/v1/release/applications", query, init);

/** The releases that have changed an application or `_shared`, the newest first; with "", all. */
export async function releasesOf(app: string): Promise<{ value: Release[] }> {
  if (!app) return get("/v1/release/list");
  const lists = await Promise.all([...new Set([app, SHARED])].map((each) => get<Release[]>("/v1/release/list", { app: each })));
  const byNumber = new Map(lists.flatMap(({ value }) => value).map((each) => [each.Number, each]));
  const changing = [...byNumber.values()].filter(({ Changed }) => Changed.includes(app) || Changed.includes(SHARED));
  return { value: changing.sort((a, b) => b.Number - a.Number) };
}

/** A rollback needs a release that all instances were served, and whose files are still stored. */
export const isRestorable = ({ State, Purged }: Release): boolean => !Purged && State !== "running" && State !== "aborted";

/** Whose layers a release has changed, for the page of `app`. */
export const ownerOf = (release: Release, app: string): string => (!app || release.Changed.includes(app) ? app : SHARED);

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

/** The merged values with their origins. Secrets stay on the servers. */
export async function settingsOf(app: string, query: Query): Promise<{ settings: [string, Setting][]; digest: string | null }> {
  const response = await request("GET", path("/v1/appconfig", app), { ...query, masked: true, origins: true });
  return { settings: Object.entries(await exactly<Record<string, Setting>>(response)), digest: digestOf(response) };
}

export const digestOf = (response: Response) => response.headers.get("X-Registry-Digest");

/** The servers end a refusal with advice for the command line. A page offers a checkbox instead. */
export const withoutFlags = (text: string): string => text.replace(/: [^:]* -(allow-deletes|secrets)\b[^:]*$/, "");

export const difference = (number: number, from: number, app: string) =>
  request("GET", path("/v1/release/diff", String(number)), { from: from || undefined, app: app || undefined }).then(exactly<Api["ReleaseComparisonObject"]>);

/** The user confirms the plan with its deletions. */
function propose(step: string, { release, app, restoresSecrets }: Target, more = {}): Promise<Response> {
  const body = JSON.stringify({ Rollback: release.Number, Only: app ? [app] : [], AllowDeletes: true, Secrets: restoresSecrets, ...more });
  return request("PUT", `/v1/release/${step}`, {}, { body, headers: { "Content-Type": "application/json" } });
}

export const planRollback = (target: Target): Promise<Plan> => propose("plan", target).then(exactly<Plan>);

/** A rollback must also work while the causes cannot be read. */
export async function keptSuspect({ release, app }: Target): Promise<number | undefined> {
  const found = await get<Api["Diagnosis"]>("/v1/internal/ui/health/triage", {}, { signal: AbortSignal.timeout(CAUSES_TIMEOUT_MS) }).catch(() => undefined);
  return found?.value.Causes.map(({ Hint }) => Hint).find((each) => each?.App === app && each.Action !== "aborted" && each.Release && each.Release <= release.Number)?.Release;
}

/** The servers refuse it if the configuration has changed since the plan. */
export const rollBack = (target: Target, { Base }: Plan, Message: string): Promise<unknown> => propose("apply", target, { Base, Message });

export const overridesOf = async (app: string): Promise<{ value: Override[] }> => ({
  value: await request("GET", path("/v1/release/overrides", app)).then(exactly<Override[]>),
});

/** An approval is given for each application that the token may approve. */
export async function steer(verb: Verb, rollout: Rollout, reason: string): Promise<void> {
  const apps = verb === "approve" ? approvable(rollout) : [];
  for (const app of apps.length ? apps : [undefined]) await send("PUT", `/v1/release/${verb}/${rollout.Release}`, { reason: reason || undefined, app });
}
