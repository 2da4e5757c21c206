/** Latches a worker's first failure. Every long wait is raced against it. */
export class FirstFailure {
  readonly #failed = Promise.withResolvers<never>();
  hasFailed = false;

  constructor() {
    this.#failed.promise.catch(() => {});
  }

  /** Only the first call has an effect. */
  readonly fail = (error: unknown): void => {
    this.hasFailed = true;
    this.#failed.reject(error);
  };

  /** Races `promise` against the first failure. */
  race<T>(promise: Promise<T>): Promise<T> {
    promise.catch(this.fail);
    return Promise.race([this.#failed.promise, promise]);
  }
}
