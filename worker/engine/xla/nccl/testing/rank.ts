import { type ChildProcess, fork } from 'node:child_process';
import { once } from 'node:events';

/** A process that runs a rank-main.ts, one command at a time. */
export class Rank<Commands extends Record<string, (...args: never[]) => unknown>> {
  readonly #child: ChildProcess;
  readonly #exited: Promise<number | string>;
  #stderr = '';

  constructor(main: URL, rank: number, env: NodeJS.ProcessEnv) {
    this.#child = fork(main, [String(rank)], {
      env,
      execArgv: [],
      serialization: 'advanced',
      stdio: ['ignore', 'inherit', 'pipe', 'ipc'],
    });
    this.#child.stderr?.on('data', (chunk: Buffer) => {
      this.#stderr += chunk.toString();
    });
    this.#exited = new Promise((resolve) => this.#child.once('exit', (code, signal) => resolve(signal ?? code ?? 0)));
  }

  get pid(): number | undefined {
    return this.#child.pid;
  }

  /** Rejects with the `code` and `message` of the rank's error. */
  async call<K extends keyof Commands>(name: K, ...args: Parameters<Commands[K]>): Promise<ReturnType<Commands[K]>> {
    this.#child.send([name, args]);
    const reply = await Promise.race([once(this.#child, 'message'), this.#exited]);
    if (!Array.isArray(reply)) throw new Error(`a rank exited with ${reply} during ${String(name)}: ${this.#stderr}`);
    const [{ result, failure }] = reply as [{ result: ReturnType<Commands[K]>; failure?: { message: string } }];
    if (failure !== undefined) throw Object.assign(new Error(failure.message), failure);
    return result;
  }

  /** Resolves to the exit code or signal. */
  end(): Promise<number | string> {
    this.#child.disconnect();
    return this.#exited;
  }

  async kill(): Promise<void> {
    this.#child.kill('SIGKILL');
    await this.#exited;
  }
}
