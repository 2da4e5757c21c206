import type { EagerEngine, Engine } from '../../worker/engine/engine.ts';
import type { Graph, Node } from '../../worker/graph/graph.ts';
import { describeEvent } from '../../worker/memory/explain.ts';
import type { WorkSeconds } from '../../worker/step/step-meter.ts';

/** Time spent in one kind of call or in one graph node. */
export interface ProfileEntry {
  name: string;
  callsPerStep: number;
  /** Device time per step. */
  milliseconds: number;
}

/** Device activity per step, averaged over `steps`. */
export interface Profile {
  steps: number;
  /** From the first call of a step to the last. Between calls the device waits for the host. */
  stepMilliseconds: number;
  betweenCallsMilliseconds: number;
  /** By kernel, longest first. Transfers and updates are listed like kernels. */
  kernels: readonly ProfileEntry[];
  /** The slowest graph nodes. */
  longest: readonly ProfileEntry[];
}

interface Call {
  name: string;
  node: number | undefined;
  /** Timing marks recorded before and after the call. */
  from: number;
  to: number;
}

const longestNamed = 10;

/**
 * Wraps every engine call in timing marks. A kernel is timed from the moment the device is free to start it, so in a
 * host-bound step its time includes launch latency. With the XLA engine, the nodes are segments.
 */
export class Profiler {
  /** The instrumented engine. */
  readonly engine: Engine;
  readonly #real: Engine;
  readonly #calls: Call[] = [];
  #isRecording = false;

  constructor(real: Engine) {
    const eager = real as EagerEngine;
    this.#real = real;
    const overrides: Partial<EagerEngine> = {
      run: (node: Node, inputs) => this.#marked(node.kernel, () => real.run(node, inputs), node.id),
      upload: (...given) => this.#marked('upload', () => real.upload(...given)),
      send: (...given) => this.#marked('send', () => real.send(...given)),
      read: (handle) => this.#marked('read', () => real.read(handle)),
      update: (...given) => this.#marked(`update by ${given[4].kind}`, () => eager.update(...given)),
      average: (...given) => this.#marked('average', () => eager.average(...given)),
    };
    this.engine = new Proxy(real, {
      get: (target, name) => {
        const value: unknown = Reflect.get(name in overrides ? overrides : target, name);
        return typeof value === 'function' ? value.bind(target) : value;
      },
    });
  }

  /** Call this between two steps. */
  start(): void {
    this.#isRecording = true;
  }

  /** Call this between two steps. Call {@link result} later, since it waits for the device. */
  stop(): void {
    this.#isRecording = false;
  }

  /** The profile of all recorded steps. Throws RangeError if there are none. */
  result(graph: Graph): Profile {
    const nodes = this.#shares(({ node }) => node);
    const steps = Math.max(0, ...[...nodes.values()].map(({ calls }) => calls));
    const [first, last] = [this.#calls[0], this.#calls.at(-1)];
    if (steps === 0 || first === undefined || last === undefined) throw new RangeError('no step was recorded');
    const list = (shares: ReadonlyMap<unknown, Total>) =>
      [...shares.values()]
        .map(({ name, calls, milliseconds }): ProfileEntry => {
          return { name, callsPerStep: calls / steps, milliseconds: milliseconds / steps };
        })
        .toSorted((a, b) => b.milliseconds - a.milliseconds);
    const kernels = list(this.#shares(({ name }) => name));
    const stepMilliseconds = this.#real.between(first.from, last.to) / steps;
    for (const [node, total] of nodes) total.name = describeEvent(graph, { kind: 'run', node: node as number });
    const longest = list(nodes).slice(0, longestNamed);
    this.#real.clearMarks();
    return {
      steps,
      stepMilliseconds,
      betweenCallsMilliseconds: kernels.reduce((rest, { milliseconds }) => rest - milliseconds, stepMilliseconds),
      kernels,
      longest,
    };
  }

  #marked<T>(name: string, body: () => T, node?: number): T {
    if (!this.#isRecording) return body();
    const from = this.#real.mark();
    const result = body();
    this.#calls.push({ name, node, from, to: this.#real.mark() });
    return result;
  }

  /** Aggregates calls by key, skipping calls that have none. */
  #shares(key: (call: Call) => string | number | undefined): Map<string | number, Total> {
    const totals = new Map<string | number, Total>();
    for (const call of this.#calls) {
      const of = key(call);
      if (of === undefined) continue;
      const total = totals.get(of) ?? { name: call.name, calls: 0, milliseconds: 0 };
      total.calls += 1;
      total.milliseconds += this.#real.between(call.from, call.to);
      totals.set(of, total);
    }
    return totals;
  }
}

interface Total {
  name: string;
  calls: number;
  milliseconds: number;
}

/** For example `forward 40.12 ms, backward 55.30 ms`. */
export function describeWork(workSeconds: WorkSeconds): string {
  return Object.entries(workSeconds)
    .map(([work, seconds]) => `${work} ${(1000 * seconds).toPrecision(4)} ms`)
    .join(', ');
}

/** Formats a profile for the terminal. */
export function profileLines(profile: Profile): string[] {
  const { steps, stepMilliseconds, betweenCallsMilliseconds, kernels, longest } = profile;
  const between = { name: 'between calls', milliseconds: betweenCallsMilliseconds };
  const width = Math.max(...[...kernels, ...longest, between].map(({ name }) => name.length));
  const row = ({ name, milliseconds }: Omit<ProfileEntry, 'callsPerStep'>, calls: string) => {
    const percent = ((100 * milliseconds) / stepMilliseconds).toFixed(1);
    return `    ${name.padEnd(width)} ${calls.padStart(8)} ${milliseconds.toFixed(3).padStart(11)} ms ${percent.padStart(5)} %`;
  };
  return [
    `  profile  ${steps} extra steps, ${stepMilliseconds.toPrecision(4)} ms per step including profiling overhead`,
    ...kernels.map((share) => row(share, `× ${Number(share.callsPerStep.toFixed(1))}`)),
    row(between, ''),
    '  longest',
    ...longest.map((share) => row(share, '')),
  ];
}
