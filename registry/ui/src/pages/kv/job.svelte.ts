/**
 * Writes many keys in transactions, verifies them, and then deletes the sources of moved keys. A
 * job can be stopped and resumed. Keys that other clients change meanwhile are skipped.
 */

import { problemText } from "../../lib/refusals";
import { dependsOn, isWritten, kindOf, type Change } from "./changes";
import { OPERATIONS_MAX, readAll, transact, write, type Operation } from "./store";
import { bytesOf } from "../../lib/value";

/** Characters of base64 in one transaction: the agent takes 512 KiB unless configured otherwise. */
const CHARACTERS_MAX = 300_000;

export class Job {
  readonly total: number;
  done = $state(0);
  isRunning = $state(false);
  isFinished = $state(false);
  failure = $state("");
  /** Targets that were not written, because another client wrote them first. */
  readonly refused = $state<string[]>([]);
  /** Sources that were copied but not deleted, because they changed or are locked. */
  readonly kept = $state<string[]>([]);
  #toWrite: Change[];
  #toDelete: Change[];
  /** The keys that hold a result of this job. They stay, even if they are also sources. */
  readonly #targets: Set<string>;
  #isStopped = false;

  constructor(
    changes: readonly Change[],
    readonly reason: string,
  ) {
    this.#toWrite = changes.filter((each) => kindOf(each) !== "same");
    this.#toDelete = changes.filter((each) => each.source);
    this.#targets = new Set(changes.map(({ key }) => key));
    this.total = this.#toWrite.length + this.#toDelete.length;
  }

  async run(): Promise<void> {
    this.isRunning = true;
    this.#isStopped = false;
    this.failure = "";
    try {
      while (!this.#isStopped && this.#toWrite.length) await this.#write(part(this.#toWrite));
      while (!this.#isStopped && this.#toDelete.length) await this.#delete(part(this.#toDelete));
      this.isFinished = !this.#toWrite.length && !this.#toDelete.length;
    } catch (problem) {
      this.failure = problemText(problem);
    }
    this.isRunning = false;
  }

  /** Stops after the transaction that is under way. */
  stop(): void {
    this.#isStopped = true;
  }

  async #write(changes: Change[]): Promise<void> {
    const [first] = changes;
    if (first && first.value.length > CHARACTERS_MAX) {
      const cas = first.present?.ModifyIndex ?? 0;
      const options = { cas, flags: first.flags, reason: this.reason };
      await write(first.key, bytesOf(first.value), options);
    } else {
      await this.#transact(changes, ({ key, value, flags, present }) => ({
        Verb: "cas", Key: key, Value: value, Flags: flags, Index: present?.ModifyIndex ?? 0,
      }));
    }
    // Reading back also gives the right result for a retry after a lost response.
    const found = await readAll(changes.map(({ key }) => key));
    const missed = new Set(changes.filter((each) => !isWritten(each, found.get(each.key))));
    this.#toWrite.splice(0, changes.length);
    if (missed.size) this.#giveUp((change) => dependsOn(change, (each) => missed.has(each)), changes);
    this.done = this.total - this.#toWrite.length - this.#toDelete.length;
  }

  /** Forgets the changes that cannot be made, so that their sources stay. */
  #giveUp(isLost: (change: Change) => boolean, tried: Change[]): void {
    for (const { key } of [...tried, ...this.#toWrite].filter(isLost)) {
      this.refused.push(key);
      this.#targets.delete(key);
    }
    this.#toWrite = this.#toWrite.filter((each) => !isLost(each));
    this.#toDelete = this.#toDelete.filter((each) => !isLost(each));
  }

  async #delete(changes: Change[]): Promise<void> {
    const leaving = changes.filter(({ source }) => !this.#targets.has(source!.Key));
    const free = leaving.filter(({ source }) => !source!.Session);
    await this.#transact(free, ({ source }) => ({
      Verb: "delete-cas", Key: source!.Key, Index: source!.ModifyIndex,
    }));
    const found = await readAll(leaving.map(({ source }) => source!.Key));
    this.kept.push(...found.keys());
    this.done += changes.length;
    this.#toDelete.splice(0, changes.length);
  }

  /** Repeats the transaction without the rejected operations. */
  async #transact(changes: Change[], operation: (change: Change) => Operation): Promise<void> {
    for (let rest = changes; rest.length; ) {
      const { refused } = await transact(rest.map(operation), this.reason);
      if (!refused.length) return;
      rest = rest.filter((_, at) => !refused.includes(at));
    }
  }
}

/** Returns the first changes that fit into one transaction and wait for no other of them, at least one. */
function part(changes: readonly Change[]): Change[] {
  const first = changes.slice(0, OPERATIONS_MAX);
  let size = 0;
  const end = first.findIndex((change, at) => {
    size += change.value.length;
    return at > 0 && (size > CHARACTERS_MAX || dependsOn(change, (each) => each !== change && first.includes(each)));
  });
  return end < 0 ? first : first.slice(0, end);
}
