/** Keeps the compute thread from overwriting the state buffer while the checkpoint writer reads it. */
export class StateLock {
  #readers = 0;
  #released = Promise.withResolvers<void>();

  get isHeld(): boolean {
    return this.#readers > 0;
  }

  /** Adds a reader. */
  acquire(): void {
    if (this.#readers++ === 0) this.#released = Promise.withResolvers();
  }

  release(): void {
    if (--this.#readers === 0) this.#released.resolve();
  }

  async released(): Promise<void> {
    if (this.isHeld) await this.#released.promise;
  }
}
