/** A write names what the user has seen, so it never destroys a change that they have not. */

import { words } from "./words";

const t = words(
  { changed: "Someone else has made a change, so nothing was done. Review the change, and confirm again to go on." },
  { changed: "其他人在此期间做了更改，因此未执行任何操作。请查看更改，再次确认即可继续。" },
);

/** What a dialog shows of the stored data. It follows the data only when a write finds it changed. */
export class Seen<T> {
  value: T;
  /** What the dialog showed before the last change. */
  earlier = $state.raw<T>();

  constructor(
    first: T,
    private readonly read: () => Promise<T>,
  ) {
    this.value = $state.raw(first);
  }

  /** Runs a conditional write. If it returns false, takes the present data and throws. */
  async write(attempt: (seen: T) => Promise<boolean>): Promise<void> {
    if (await attempt(this.value)) return;
    [this.earlier, this.value] = [this.value, await this.read()];
    throw new Error(t("changed"));
  }
}
