import type { Transfer } from '../communication/transfer-times.ts';
import type { Graph } from '../graph/graph.ts';
import type { Event } from '../memory/event.ts';
import type { Activity, RecordedStep, ReducedBucket } from './recorded-step.ts';

/** The training that is recorded. */
export interface RecordedTraining {
  graph: Graph;
  /** The layer of each bucket. */
  bucketLayers: readonly number[];
  /** When the awaited sum of a bucket was exchanged, by `clock`. */
  transferOf: (bucket: number) => Transfer | undefined;
  clock: StepClock;
}

/**
 * Clock of the host, or of the GPU, which does things some time after the host has asked for them. `now` returns a
 * moment, which only `between` can read.
 */
export interface StepClock {
  now: () => number;
  /** Milliseconds from one moment to another. */
  between: (from: number, to: number) => number;
  /** Forgets all moments until now. */
  forget: () => void;
}

/** Something that the compute thread has begun. It goes on until the next one. */
interface Begun {
  does: Activity;
  layer: number;
  at: number;
}

/** A sum that was asked for. All fields except the bucket are moments. */
interface Awaited {
  bucket: number;
  ready: number;
  needed: number;
  transfer: Transfer;
  /** When the thread, or the GPU, could go on. */
  over: number;
}

/** Records what the compute thread does, from the beginning of a step to the end of the next forward pass. */
export class StepRecorder {
  readonly #options: RecordedTraining;
  /** Counted from 1. The step after it is watched too, for its sums. */
  readonly step: number;
  readonly #begun: Begun[] = [];
  /** When each bucket was submitted. */
  readonly #ready = new Map<number, number>();
  readonly #awaited: Awaited[] = [];
  /** A sum that the thread is waiting for. */
  #waiting: { bucket: number; needed: number } | undefined;

  constructor(options: RecordedTraining, step: number) {
    this.#options = options;
    this.step = step;
  }

  /** Called before the thread does what `event` says. */
  before(event: Event): void {
    const last = this.#begun.at(-1);
    const activity = this.#activityOf(event) ?? last ?? { does: 'between', layer: 0 };
    const isSame = last?.does === activity.does && last.layer === activity.layer;
    if (isSame && this.#waiting === undefined && event.kind !== 'await' && event.kind !== 'submit') return;
    const now = this.#go(activity);
    if (event.kind === 'submit') this.#ready.set(event.bucket, now);
    if (event.kind === 'await') this.#waiting = { bucket: event.bucket, needed: now };
  }

  /** Called after the last event of a step. */
  pause(): void {
    this.#go({ does: 'between', layer: 0 });
  }

  /** The recorded step, once the next one has ended too; undefined if its sums were not exchanged. */
  finish(): RecordedStep | undefined {
    const { bucketLayers, clock } = this.#options;
    const first = this.#begun.findIndex(({ does }) => does === 'backward');
    const between = this.#begun.findIndex(({ does }, at) => at > first && does === 'between');
    const next = this.#begun.findIndex(({ does }, at) => at > between && does === 'backward');
    const awaited = bucketLayers.map((_, bucket) => this.#awaited.find((one) => one.bucket === bucket));
    if (first < 0 || between < 0 || next < 0 || !awaited.every((one) => one !== undefined)) return undefined;
    const start = this.#begun[first]!.at;
    const msOf = (moment: number) => Math.round(1000 * clock.between(start, moment)) / 1000;
    const times = this.#begun.slice(first, next + 1).map(({ at }) => msOf(at));
    return {
      step: this.step,
      stretches: this.#begun.slice(first, next).map(({ does, layer }, at) => {
        return { does, layer, startMs: times[at]!, endMs: times[at + 1]! };
      }),
      buckets: awaited.map(({ ready, needed, over, transfer }): ReducedBucket => {
        const [startMs, endMs, neededMs] = [transfer.started, transfer.ended, needed].map(msOf) as [
          number,
          number,
          number,
        ];
        const { busyMs = endMs - startMs, latest } = transfer;
        const waitedMs = msOf(over) - neededMs;
        return { readyMs: msOf(ready), startMs, endMs, busyMs, neededMs, waitedMs, ...(latest && { latest }) };
      }),
    };
  }

  #go({ does, layer }: Pick<Begun, 'does' | 'layer'>): number {
    const now = this.#options.clock.now();
    this.#begun.push({ does, layer, at: now });
    if (this.#waiting === undefined) return now;
    const { bucket } = this.#waiting;
    const [ready, transfer] = [this.#ready.get(bucket), this.#options.transferOf(bucket)];
    if (ready !== undefined && transfer !== undefined)
      this.#awaited.push({ ...this.#waiting, ready, transfer, over: now });
    this.#waiting = undefined;
    return now;
  }

  /** Undefined if the event belongs to what the thread is doing already. */
  #activityOf(event: Event): { does: Activity; layer: number } | undefined {
    switch (event.kind) {
      case 'run': {
        const { role, layer } = this.#options.graph.nodes[event.node]!;
        return { does: role === 'forward' ? 'forward' : 'backward', layer };
      }
      case 'await':
        return { does: 'wait', layer: this.#options.bucketLayers[event.bucket]! };
      case 'update':
      case 'apply':
      case 'average':
      case 'constrain':
        return { does: 'update', layer: this.#options.graph.variables[event.variable]!.layer };
      case 'markReady':
      case 'pack':
      case 'submit':
        return { does: 'markReady', layer: this.#options.bucketLayers[event.bucket]! };
      case 'feed':
      case 'draw':
      case 'accumulate':
      case 'release':
      case 'read':
      case 'free':
        return undefined;
    }
  }
}
