/**
 * Writes many keys in transactions, verifies them, and then deletes the sources of moved keys. A
 * job can be stopped and resumed. Keys that other clients change meanwhile are skipped.
 */

import { dependsOn, kindOf, type Change } from "./changes";
import { holds, OPERATIONS_MAX, readAll, transact, write, type Operation } from "./store";
import { hasBytes } from "../../lib/paths";
import { bytesOf } from "../../lib/value";
import type { Send } from "../../lib/write.svelte";

/** Characters of base64 in one transaction: the agent takes 512 KiB unless configured otherwise. */
const CHARACTERS_MAX = 300_000;

export class Job {
  readonly total: number;
  done = $state(0);
  isFinished = $state(false);
  /** Targets that were not written, because another client wrote them first. */
  readonly refused = $state<string[]>([]);
  /** Sources that were copied but not deleted, because they changed or are locked. */
  readonly kept = $state<string[]>([]);
  #toWrite: Change[];
  #toDelete: Change[];
  /** The keys that hold a result of this job. They stay, even if they are also sources. */
  readonly #targets: Set<string>;
  #isRunning = false;
  #isChecked = false;

  constructor(
    changes: readonly Change[],
    readonly reason: string,
  ) {
    this.#toWrite = changes.filter((each) => kindOf(each) !== "same");
    this.#toDelete = changes.filter((each) => each.source);
    this.#targets = new Set(changes.map(({ key }) => key));
    this.total = this.#toWrite.length + this.#toDelete.length;
  }

  async run(send: Send): Promise<void> {
    this.#isRunning = true;
    try {
      if (!this.#isChecked) await this.#check(send);
      while (this.#isRunning && this.#toWrite.length) await this.#write(send, part(this.#toWrite));
      while (this.#isRunning && this.#toDelete.length) await this.#delete(send, part(this.#toDelete));
    } finally {
      this.#isRunning = false;
    }
    this.isFinished = !this.#toWrite.length && !this.#toDelete.length;
  }

  /** After a lost response: whether nothing is left to do. If so, the job is finished. */
  async isMade(): Promise<boolean> {
    if (this.#toWrite.length + this.#toDelete.length > OPERATIONS_MAX) return false;
    const sources = this.#toDelete.map(({ source }) => source!.Key).filter((key) => !this.#targets.has(key));
    const found = await readAll([...this.#toWrite.map(({ key }) => key), ...sources]);
    this.isFinished = this.#toWrite.every((each) => holds(found.get(each.key), each)) && !sources.some((key) => found.has(key));
    if (this.isFinished) this.done = this.total;
    return this.isFinished;
  }

  /** Stops after the transaction that is under way. Returns whether the job was running. */
  stop(): boolean {
    const wasRunning = this.#isRunning;
    this.#isRunning = false;
    return wasRunning;
  }

  /** Throws if the servers would refuse a key. Otherwise a job of several transactions would stop halfway. */
  async #check(send: Send): Promise<void> {
    const isAtomic = part(this.#toWrite).length === this.#toWrite.length;
    for (let at = 0; !isAtomic && at < this.#toWrite.length; ) {
      if (!this.#isRunning) return;
      const changes = part(this.#toWrite.slice(at, at + OPERATIONS_MAX));
      await this.#send(send, changes, true);
      at += changes.length;
    }
    this.#isChecked = true;
  }

  async #send(send: Send, changes: Change[], isDryRun = false): Promise<void> {
    const operation = ({ key, value, flags, present }: Change): Operation => ({ Verb: "cas", Key: key, Value: value, Flags: flags, Index: present?.ModifyIndex ?? 0 });
    const { key, value, flags, present } = changes[0]!;
    if (value.length <= CHARACTERS_MAX && !hasBytes(key)) await this.#transact(send, changes, operation, isDryRun);
    else await write(send, key, bytesOf(value), { cas: present?.ModifyIndex ?? 0, flags, reason: this.reason, isDryRun });
  }

  async #write(send: Send, changes: Change[]): Promise<void> {
    await this.#send(send, changes);
    // Reading back also gives the right result for a retry after a lost response.
    const found = await readAll(changes.map(({ key }) => key));
    const missed = new Set(changes.filter((each) => !holds(found.get(each.key), each)));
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

  async #delete(send: Send, changes: Change[]): Promise<void> {
    const leaving = changes.filter(({ source }) => !this.#targets.has(source!.Key));
    const free = leaving.filter(({ source }) => !source!.Session);
    await this.#transact(send, free, ({ source }) => ({
      Verb: "delete-cas", Key: source!.Key, Index: source!.ModifyIndex,
    }));
    const found = await readAll(leaving.map(({ source }) => source!.Key));
    this.kept.push(...found.keys());
    this.done += changes.length;
    this.#toDelete.splice(0, changes.length);
  }

  /** Repeats the transaction without the rejected operations. */
  async #transact(send: Send, changes: Change[], operation: (change: Change) => Operation, isDryRun = false): Promise<void> {
    for (let rest = changes; rest.length; ) {
      const refused = await transact(send, rest.map(operation), { reason: this.reason, isDryRun });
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
    return at > 0 && (size > CHARACTERS_MAX || hasBytes(first[0]!.key + change.key) || dependsOn(change, (each) => each !== change && first.includes(each)));
  });
  return end < 0 ? first : first.slice(0, end);
}
