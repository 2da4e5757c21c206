import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { type TerminationMessage, terminationMessage } from '@hayate/crds/worker-config.ts';
import type { ProcessEnd } from './first-cause.ts';

/** How to start the process of one rank. */
export interface RankStart {
  rank: number;
  terminationLog: string;
  env: NodeJS.ProcessEnv;
}

/** Timeout of a request to a rank. Shorter than the kubelet's timeout for the worker's own answer. */
const answerMs = 1500;

/** The process of one rank, as seen by the worker's first process. */
export class RankProcess {
  readonly rank: number;
  readonly ended: Promise<ProcessEnd>;
  readonly #kill: (signal: NodeJS.Signals) => void;
  /** The process sends it over the IPC channel once it listens. */
  #telemetryPort: number | undefined;
  #isRunning = true;
  #isLeftover = false;

  /**
   * Starts the process, which shares this process's output. Its input is a pipe that closes when this process ends, so that it
   * ends too.
   */
  constructor({ rank, terminationLog, env }: RankStart) {
    this.rank = rank;
    const main = fileURLToPath(new URL('../../main.ts', import.meta.url));
    const child = spawn(process.execPath, [...process.execArgv, main], {
      env,
      stdio: ['pipe', 'inherit', 'inherit', 'ipc'],
    });
    child.stdin?.on('error', () => {});
    child.on('message', (message) => {
      if (typeof message === 'number') this.#telemetryPort = message;
    });
    this.#kill = (signal) => void child.kill(signal);
    this.ended = once(child, 'exit').then(
      ([code, signal]) => this.#end(code as number | null, signal as NodeJS.Signals | null, lastWords(terminationLog)),
      // It could not be started.
      (error: Error) => this.#end(1, null, { class: 'unknown', reason: 'StartError', rank, message: error.message }),
    );
  }

  get isRunning(): boolean {
    return this.#isRunning;
  }

  askToEnd(): void {
    this.#kill('SIGTERM');
  }

  /** Ends a process that should have ended by itself. */
  killLeftover(): void {
    if (!this.#isRunning) return;
    this.#isLeftover = true;
    this.#kill('SIGKILL');
  }

  /** Returns the answer to a GET; undefined if it is an error or does not come in time. */
  async get(page: string): Promise<string | undefined> {
    const port = this.#telemetryPort;
    if (port === undefined) return undefined;
    try {
      const response = await fetch(`http://127.0.0.1:${port}${page}`, { signal: AbortSignal.timeout(answerMs) });
      const text = await response.text();
      return response.ok ? text : undefined;
    } catch {
      return undefined;
    }
  }

  #end(code: number | null, signal: NodeJS.Signals | null, said: TerminationMessage | undefined): ProcessEnd {
    this.#isRunning = false;
    return { rank: this.rank, code, signal, said, atMs: performance.now(), isLeftover: this.#isLeftover };
  }
}

/** Reads a termination log. Undefined if it is missing or incomplete, as when the process was killed. */
function lastWords(terminationLog: string): TerminationMessage | undefined {
  try {
    return terminationMessage.parse(JSON.parse(readFileSync(terminationLog, 'utf8')));
  } catch {
    return undefined;
  }
}
