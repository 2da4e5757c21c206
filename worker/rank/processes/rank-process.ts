import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { loopbackAddress } from '@hayate/crds/ip-families.ts';
import { requestTelemetry } from '@hayate/crds/telemetry-request.ts';
import { type TerminationMessage, terminationMessage } from '@hayate/crds/worker-config.ts';
import type { ProcessExit } from './exit-status.ts';

export interface RankProcessOptions {
  rank: number;
  terminationLog: string;
  env: NodeJS.ProcessEnv;
  onAnnouncement: (announcement: object) => void;
}

/** Must be shorter than the kubelet's probe timeout. */
const requestTimeoutMs = 1500;

/** The launcher's handle to one rank's process. */
export class RankProcess {
  readonly rank: number;
  readonly ended: Promise<ProcessExit>;
  readonly announce: (announcement: object) => void;
  readonly #kill: (signal: NodeJS.Signals) => void;
  /** Received over IPC once the process's telemetry server is listening. */
  #telemetryPort: number | undefined;
  #isRunning = true;
  #isLeftover = false;

  /** Spawns the process with inherited output. Its stdin is a pipe, so that it exits when the launcher dies. */
  constructor({ rank, terminationLog, env, onAnnouncement }: RankProcessOptions) {
    this.rank = rank;
    const main = fileURLToPath(new URL('../../main.ts', import.meta.url));
    const child = spawn(process.execPath, [...process.execArgv, main], {
      env,
      stdio: ['pipe', 'inherit', 'inherit', 'ipc'],
    });
    child.stdin?.on('error', () => {});
    child.on('message', (message) => {
      if (typeof message === 'number') this.#telemetryPort = message;
      else onAnnouncement(message as object);
    });
    // The first message shows that the process has a listener.
    const started = new Promise((resolve) => child.once('message', resolve));
    this.announce = (announcement) => void started.then(() => child.send(announcement, () => {}));
    this.#kill = (signal) => void child.kill(signal);
    this.ended = once(child, 'exit').then(
      ([code, signal]) =>
        this.#end(code as number | null, signal as NodeJS.Signals | null, readTerminationLog(terminationLog)),
      // Spawning failed.
      (error: Error) => this.#end(1, null, { class: 'unknown', reason: 'StartError', rank, message: error.message }),
    );
  }

  get isRunning(): boolean {
    return this.#isRunning;
  }

  sendSigterm(): void {
    this.#kill('SIGTERM');
  }

  /** Kills a process that failed to exit on its own. */
  killLeftover(): void {
    if (!this.#isRunning) return;
    this.#isLeftover = true;
    this.#kill('SIGKILL');
  }

  /** Returns the response body, or undefined on an error or timeout. */
  async get(page: string): Promise<string | undefined> {
    const port = this.#telemetryPort;
    if (port === undefined) return undefined;
    const response = await requestTelemetry({ host: loopbackAddress(), port, path: page, timeoutMs: requestTimeoutMs });
    return response?.status === 200 ? response.body : undefined;
  }

  #end(code: number | null, signal: NodeJS.Signals | null, logged: TerminationMessage | undefined): ProcessExit {
    this.#isRunning = false;
    return { rank: this.rank, code, signal, logged, atMs: performance.now(), isLeftover: this.#isLeftover };
  }
}

/** Reads a termination log. Undefined if it is missing or incomplete, as when the process was killed. */
function readTerminationLog(terminationLog: string): TerminationMessage | undefined {
  try {
    return terminationMessage.parse(JSON.parse(readFileSync(terminationLog, 'utf8')));
  } catch {
    return undefined;
  }
}
