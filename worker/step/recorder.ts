import type { Activity, RecordedStep, ReducedBucket } from '../communication/timeline/recorded-step.ts';
import type { Transfer } from '../communication/transfer-times.ts';
import { activityOf } from '../compile/update-operations.ts';
import type { Graph } from '../graph/graph.ts';
import type { Event } from '../memory/event.ts';

export interface RecordedTraining {
  graph: Graph;
  bucketLayers: readonly number[];
  /** The IDs of the gradient buckets to record. A recording is complete only if it has timings for every ID. */
  recordedIds: readonly number[];
  /** Timing of a bucket's last all-reduce, in `clock` timestamps. */
  transferOf: (bucket: number) => Transfer | undefined;
  clock: StepClock;
  /** Whether the step is sharded. A sharded step awaits its own collectives; otherwise the next step awaits them. */
  isSharded?: boolean;
}

/**
 * The clock that times a step. It uses either the host's clock or GPU events. GPU events give the times at which
 * asynchronous work actually ran. `now` returns an opaque timestamp that only `between` can interpret.
 */
export interface StepClock {
  now: () => number;
  /** Milliseconds between two timestamps. */
  between: (from: number, to: number) => number;
  /** Releases all timestamps taken so far. */
  clear: () => void;
}

/** The start of an activity, such as a layer's forward pass. An activity lasts until the next activity starts. */
interface ActivityStart {
  kind: Activity;
  layer: number;
  at: number;
}

interface Awaited {
  bucket: number;
  ready: number;
  needed: number;
  transfer: Transfer;
  /** When the compute thread, or the GPU, stopped waiting for the bucket's all-reduce. */
  over: number;
}

/** Profiles the compute thread from the start of a step to the end of the next forward pass. */
export class StepRecorder {
  readonly #options: RecordedTraining;
  /** The one-based number of the recorded step. Recording continues into the next step, which applies the gradients. */
  readonly step: number;
  readonly #starts: ActivityStart[] = [];
  #hasBegunBackward = false;
  /** When each bucket was submitted. */
  readonly #ready = new Map<number, number>();
  readonly #awaited: Awaited[] = [];
  #waiting: { bucket: number; needed: number } | undefined;

  constructor(options: RecordedTraining, step: number) {
    this.#options = options;
    this.step = step;
  }

  /** Whether the recording needs the timings of the collectives that `step` submits. `step` is one-based. */
  needsTimesOf(step: number): boolean {
    return step === this.step || this.#options.isSharded === true;
  }

  before(event: Event): void {
    const last = this.#starts.at(-1);
    const activity = activityOf(event, this.#options) ?? last ?? { kind: 'between', layer: 0 };
    const isSame = last?.kind === activity.kind && last.layer === activity.layer;
    if (isSame && this.#waiting === undefined && event.kind !== 'await' && event.kind !== 'submit') return;
    const now = this.#startActivity(activity);
    if (event.kind === 'submit') this.#ready.set(event.bucket, now);
    if (event.kind === 'await' && this.#hasBegunBackward) this.#waiting = { bucket: event.bucket, needed: now };
  }

  /** Called before a step waits for the other ranks' counts, such as their numbers of tokens. */
  awaitCounts(): void {
    this.#startActivity({ kind: 'wait', layer: 0 });
  }

  /** Called after the last event of a pass, and after the counts have arrived. */
  pause(): void {
    this.#startActivity({ kind: 'between', layer: 0 });
  }

  /** Returns the recording. Call it after step `step + 1` has ended. Returns undefined if there was no all-reduce. */
  finish(): RecordedStep | undefined {
    const { recordedIds, clock } = this.#options;
    const first = this.#starts.findIndex(({ kind }) => kind === 'backward');
    const between = this.#starts.findIndex(({ kind }, at) => at > first && kind === 'between');
    const next = this.#starts.findIndex(({ kind }, at) => at > between && kind === 'backward');
    const awaited = recordedIds.map((bucket) => this.#awaited.find((one) => one.bucket === bucket));
    if (first < 0 || between < 0 || next < 0 || !awaited.every((one) => one !== undefined)) return undefined;
    const start = this.#starts[first]!.at;
    const msOf = (moment: number) => Math.round(1000 * clock.between(start, moment)) / 1000;
    const times = this.#starts.slice(first, next + 1).map(({ at }) => msOf(at));
    return {
      step: this.step,
      intervals: this.#starts.slice(first, next).map(({ kind, layer }, at) => {
        return { kind, layer, startMs: times[at]!, endMs: times[at + 1]! };
      }),
      buckets: awaited.map(({ ready, needed, over, transfer }): ReducedBucket => {
        const startMs = msOf(transfer.started);
        const endMs = msOf(transfer.ended);
        const neededMs = msOf(needed);
        const launches = transfer.launches?.map(({ elements, started, ended }) => {
          return { elements, startMs: msOf(started), endMs: msOf(ended) };
        });
        const launchedMs = launches?.reduce((sum, launch) => sum + launch.endMs - launch.startMs, 0);
        const { busyMs = launchedMs ?? endMs - startMs, latest } = transfer;
        const waitedMs = msOf(over) - neededMs;
        const common = { readyMs: msOf(ready), startMs, endMs, busyMs, neededMs, waitedMs };
        return { ...common, ...(launches && { launches }), ...(latest && { latest }) };
      }),
    };
  }

  #startActivity({ kind, layer }: Pick<ActivityStart, 'kind' | 'layer'>): number {
    const now = this.#options.clock.now();
    this.#starts.push({ kind, layer, at: now });
    this.#hasBegunBackward ||= kind === 'backward';
    if (this.#waiting === undefined) return now;
    const { bucket } = this.#waiting;
    const ready = this.#ready.get(bucket);
    const transfer = this.#options.transferOf(bucket);
    if (ready !== undefined && transfer !== undefined)
      this.#awaited.push({ ...this.#waiting, ready, transfer, over: now });
    this.#waiting = undefined;
    return now;
  }
}
