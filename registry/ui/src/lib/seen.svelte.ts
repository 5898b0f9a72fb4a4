/** What a dialog shows of the stored data. It follows the data only when a write finds it changed. */
export class Seen<T> {
  value: T;
  /** What the dialog showed before the last change. */
  earlier = $state.raw<T>();

  /** `isSame` tells whether the write would destroy nothing that the user has not seen. */
  constructor(
    first: T,
    private readonly read: () => Promise<T>,
    private readonly isSame: (seen: T, stored: T) => boolean,
  ) {
    this.value = $state.raw(first);
  }

  /** Reads the stored data. If it has changed, takes it and returns false. */
  async isCurrent(): Promise<boolean> {
    const stored = await this.read();
    if (this.isSame(this.value, stored)) return true;
    [this.earlier, this.value] = [this.value, stored];
    return false;
  }
}

export const haveSameIndex = (seen: { ModifyIndex?: number } | null, stored: { ModifyIndex?: number } | null): boolean =>
  seen?.ModifyIndex === stored?.ModifyIndex;
