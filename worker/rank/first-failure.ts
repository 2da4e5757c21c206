/** The first failure of a worker. Whatever the worker waits for, it waits for this too. */
export class FirstFailure {
  readonly #failed = Promise.withResolvers<never>();
  hasHappened = false;

  constructor() {
    this.#failed.promise.catch(() => {});
  }

  /** Only the first call has an effect. */
  readonly fail = (error: unknown): void => {
    this.hasHappened = true;
    this.#failed.reject(error);
  };

  /** `promise`, or the first failure if that comes before. */
  or<T>(promise: Promise<T>): Promise<T> {
    promise.catch(this.fail);
    return Promise.race([this.#failed.promise, promise]);
  }
}
