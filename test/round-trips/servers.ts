import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import type { Readable } from 'node:stream';
import { transformersPython } from '../../worker/models/hugging-face/testing/python.ts';

/** Ends a call that hangs. The slowest call takes seconds. */
const callTimeoutMs = 300_000;

/**
 * A process that answers one call at a time, so that its libraries are loaded only once. A call is a line of JSON on
 * stdin. Its answer is a line on descriptor 3, with `result` or `error`. The first call starts the process.
 */
export class Server implements AsyncDisposable {
  readonly #command: string[];
  readonly #cwd: string;
  #running: { child: ChildProcess; answers: AsyncIterator<string>; closed: Promise<unknown> } | undefined;
  #errorOutput = '';

  constructor(command: string[], cwd: string) {
    this.#command = command;
    this.#cwd = cwd;
  }

  /** @throws Error with the server's message, or with its last output if it has exited */
  async call<Result>(call: string, request: object): Promise<Result> {
    this.#running ??= this.#start();
    const { child, answers } = this.#running;
    child.stdin!.write(`${JSON.stringify({ call, ...request })}\n`);
    const timer = setTimeout(() => child.kill('SIGKILL'), callTimeoutMs);
    const { value, done } = await answers.next();
    clearTimeout(timer);
    if (done) {
      await this.stop();
      throw new Error(`the process has crashed or hung: ${this.#errorOutput}`);
    }
    const { result, error } = JSON.parse(value);
    if (error !== undefined) throw new Error(error);
    return result;
  }

  /** The next call starts a new process. */
  async stop(): Promise<void> {
    this.#running?.child.kill('SIGKILL');
    await this.#running?.closed;
    this.#running = undefined;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  #start() {
    const [program, ...args] = this.#command;
    // PEFT writes Python's sets in the order of their hashes.
    const env = { ...process.env, PYTHONHASHSEED: '0' };
    const child = spawn(program!, args, { cwd: this.#cwd, env, stdio: ['pipe', 'ignore', 'pipe', 'pipe'] });
    this.#errorOutput = '';
    child.stderr!.on('data', (text) => (this.#errorOutput = `${this.#errorOutput}${text}`.slice(-3000)));
    // A process that has exited is noticed by its missing answer.
    child.stdin!.on('error', () => {});
    const answers = createInterface({ input: child.stdio[3] as Readable })[Symbol.asyncIterator]();
    return { child, answers, closed: once(child, 'close') };
  }
}

/** Runs Hayate's jobs and exports. It writes its credentials to `folder`. */
export const hayateServer = (folder: string) =>
  new Server([process.execPath, join(import.meta.dirname, 'hayate-process.ts')], folder);

/** Runs transformers, PEFT and TRL. */
export const peerServer = (folder: string, script = 'peer.py') =>
  new Server([transformersPython(), '-B', join(import.meta.dirname, script)], folder);
