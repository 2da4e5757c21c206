import { parentPort, type Transferable, Worker, type WorkerOptions } from 'node:worker_threads';

export interface Call<Body> {
  id: number;
  body: Body;
}

/** Sends requests to another thread, and matches its responses, which may come in any order. */
export class Caller<Request, Response> {
  readonly #post: (request: Call<Request>) => void;
  readonly #pending = new Map<number, PromiseWithResolvers<Response>>();
  #nextId = 0;
  #failure: Error | undefined;

  constructor(post: (request: Call<Request>) => void) {
    this.#post = post;
  }

  get pending(): number {
    return this.#pending.size;
  }

  async call(body: Request): Promise<Response> {
    if (this.#failure !== undefined) throw this.#failure;
    const id = this.#nextId++;
    const response = Promise.withResolvers<Response>();
    this.#post({ id, body });
    this.#pending.set(id, response);
    return await response.promise;
  }

  receive({ id, body }: Call<Response>): void {
    this.#pending.get(id)?.resolve(body);
    this.#pending.delete(id);
  }

  /** Rejects all pending and future calls with `error`. */
  fail(error: Error): void {
    this.#failure ??= error;
    for (const { reject } of this.#pending.values()) reject(this.#failure);
    this.#pending.clear();
  }
}

/** A worker thread that answers calls with {@link serveCalls}. If the thread throws or exits, calls are rejected. */
export class Thread<Request, Response> extends Caller<Request, Response> {
  readonly worker: Worker;

  constructor(module: URL, options: WorkerOptions, onFailure?: (error: Error) => void) {
    const worker = new Worker(module, options);
    super((request) => worker.postMessage(request));
    const fail = (error: Error) => {
      onFailure?.(error);
      this.fail(error);
    };
    this.worker = worker.on('message', (response) => this.receive(response)).on('error', fail);
    worker.on('exit', () => fail(new Error('the thread exited')));
  }
}

/** Answers calls from the parent thread. If `respond` throws, this thread ends. */
export function serveCalls<Response>(
  respond: (request: never) => Response | Promise<Response>,
  transferablesOf: (response: Response) => Transferable[] = () => [],
): void {
  const serve = async ({ id, body: request }: Call<never>) => {
    const body = await respond(request);
    parentPort!.postMessage({ id, body }, transferablesOf(body));
  };
  parentPort!.on('message', (call: Call<never>) => void serve(call));
}
