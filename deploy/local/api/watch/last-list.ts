/**
 * Caches the last serialized list until the store changes, so that identical concurrent list requests are serialized
 * once.
 */
export class LastList {
  #key: string | undefined;
  #bytes = Buffer.alloc(0);
  readonly #keepMs: number;

  constructor(keepMs: number) {
    this.#keepMs = keepMs;
  }

  /** @param key identifies everything that the list depends on, including the version of the store */
  bytes(key: string, make: () => object): Buffer {
    if (key !== this.#key) {
      this.#bytes = Buffer.from(JSON.stringify(make()));
      this.#key = key;
      setTimeout(() => this.#forget(key), this.#keepMs).unref();
    }
    return this.#bytes;
  }

  #forget(key: string): void {
    if (key !== this.#key) return;
    this.#key = undefined;
    this.#bytes = Buffer.alloc(0);
  }
}
