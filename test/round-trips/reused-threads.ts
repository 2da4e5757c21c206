import { EventEmitter } from 'node:events';
import { syncBuiltinESMExports } from 'node:module';
import threads, { type MessagePort, type WorkerOptions } from 'node:worker_threads';

/*
 * A job's compute and data threads spend seconds on loading modules, and a tiny model trains in a fraction of that.
 * This file lets one thread of each name serve job after job: only the thread's entry module is evaluated again.
 */

const reusedNames = ['compute', 'data'];
const hostMarker = 'reused thread';

type EnvironmentKey = Parameters<typeof threads.setEnvironmentData>[0];
type EnvironmentValue = Parameters<typeof threads.setEnvironmentData>[1];

/** What a new thread would have been started with. */
interface Start {
  entry: string;
  parentPort: MessagePort;
  workerData: unknown;
  environment: Map<EnvironmentKey, EnvironmentValue>;
}

const { Worker, setEnvironmentData } = threads;
const environment: Start['environment'] = new Map();
const hosts = new Map<string, threads.Worker>();
let starts = 0;

/** The part of `Worker` that a job uses. */
class ReusedWorker extends EventEmitter {
  readonly #port: MessagePort;

  constructor(entry: URL, name: string, workerData: unknown) {
    super();
    const host = hosts.get(name) ?? new Worker(new URL(import.meta.url), { name, workerData: hostMarker });
    hosts.set(name, host);
    const { port1, port2 } = new threads.MessageChannel();
    this.#port = port1.on('message', (message) => this.emit('message', message));
    const start: Start = { entry: `${entry.href}?start=${starts++}`, parentPort: port2, workerData, environment };
    host.postMessage(start, [port2]);
  }

  postMessage(message: unknown): void {
    this.#port.postMessage(message);
  }

  async terminate(): Promise<void> {
    this.#port.close();
    this.emit('exit', 1);
  }
}

/** Replaces `Worker` in this thread and in those that it reuses. Two threads of one name must not work at once. */
export function reuseThreads(): void {
  const construct = (_: unknown, [entry, options]: [URL, WorkerOptions?]) =>
    options?.name !== undefined && reusedNames.includes(options.name)
      ? new ReusedWorker(entry, options.name, options.workerData)
      : new Worker(entry, options);
  threads.Worker = new Proxy<typeof Worker>(Worker, { construct });
  threads.setEnvironmentData = (key, value) => {
    environment.set(key, value);
    setEnvironmentData(key, value);
  };
  syncBuiltinESMExports();
}

async function runEntry(start: Start): Promise<void> {
  for (const [key, value] of start.environment) threads.setEnvironmentData(key, value);
  Object.assign(threads, { parentPort: start.parentPort, workerData: start.workerData });
  syncBuiltinESMExports();
  await import(start.entry);
}

if (threads.workerData === hostMarker) {
  // Each evaluation of an entry module may add listeners.
  process.setMaxListeners(0);
  reuseThreads();
  threads.parentPort!.on('message', (start: Start) => void runEntry(start));
}
