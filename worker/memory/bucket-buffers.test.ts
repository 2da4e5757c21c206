import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { type Graph, inputsOf, type Node, rootOf, type ValueId } from '../graph/graph.ts';
import type { Schedule } from './event.ts';
import { planStep } from './plan.ts';
import { type ArbitraryStep, arbitraryStep } from './testing/arbitrary-graph.ts';

const receiveBytes = 64;

const planned = (step: ArbitraryStep, recycling = true) => planStep({ ...step, recycling, gpu: { receiveBytes } });
const bytesOf = ({ values }: Graph, id: ValueId) => values[id]?.bytes ?? 0;
const sum = (numbers: Iterable<number>) => [...numbers].reduce((total, number) => total + number, 0);

/** A model of GPU memory that replays schedules and detects accesses to a gradient during its all-reduce. */
class Device {
  readonly #step: ArbitraryStep;
  readonly #resident: ReadonlySet<ValueId>;
  readonly #baseBytes: number;
  readonly #live: Set<ValueId>;
  readonly #buffers = new Map<number, number>();
  /** The ready parts of each bucket that has not been submitted yet. */
  readonly #parts = new Map<number, ValueId[]>();
  /** The storage in which each submitted bucket is reduced: a gradient or a packed buffer. */
  readonly #storage = new Map<number, ValueId | 'buffer'>();
  /** Buckets with an all-reduce in flight. */
  readonly #reducing = new Set<number>();

  constructor(step: ArbitraryStep, baseBytes: number) {
    const { variables, constants } = step.graph;
    this.#step = step;
    this.#baseBytes = baseBytes;
    this.#resident = new Set([...variables, ...constants].map(({ value }) => value));
    this.#live = new Set(this.#resident);
  }

  do({ events, liveBytes }: Schedule): void {
    const { graph } = this.#step;
    events.forEach((event, at) => {
      switch (event.kind) {
        case 'feed':
        case 'draw':
          this.#make(event.value);
          break;
        case 'run': {
          const node = graph.nodes[event.node] as Node;
          for (const value of inputsOf(node)) this.#read(value);
          for (const value of node.outputs) this.#make(value);
          break;
        }
        case 'read':
          this.#read(event.value);
          break;
        case 'markReady':
          assert.ok(this.#live.has(event.value));
          this.#parts.set(event.bucket, [...(this.#parts.get(event.bucket) ?? []), event.value]);
          break;
        case 'pack':
          assert.ok(!this.#buffers.has(event.bucket));
          for (const value of this.#parts.get(event.bucket) ?? []) this.#read(value);
          this.#parts.set(event.bucket, []);
          this.#buffers.set(event.bucket, 4 * event.elements);
          break;
        case 'submit': {
          assert.ok(!this.#reducing.has(event.bucket));
          const parts = this.#parts.get(event.bucket) ?? [];
          assert.equal(parts.length, this.#buffers.has(event.bucket) ? 0 : 1);
          this.#parts.delete(event.bucket);
          this.#storage.set(event.bucket, parts[0] ?? 'buffer');
          this.#reducing.add(event.bucket);
          break;
        }
        case 'await':
          assert.ok(this.#reducing.delete(event.bucket));
          break;
        case 'release':
          assert.ok(!this.#reducing.has(event.bucket) && this.#buffers.delete(event.bucket));
          break;
        case 'free':
          assert.ok(this.#live.delete(event.value));
          for (const bucket of this.#reducing) assert.ok(this.#isThere(bucket), 'a gradient is freed too early');
          break;
        case 'apply':
        case 'accumulate':
        case 'constrain':
          assert.fail('these multi-rank plans have no local updates, accumulation or constraints');
          break;
        case 'update':
        case 'average':
          assert.ok(!this.#reducing.has(event.bucket) && this.#isThere(event.bucket));
          break;
        default:
          throw new TypeError(`unknown event ${JSON.stringify(event satisfies never)}`);
      }
      assert.equal(liveBytes[at], this.#bytes());
    });
  }

  isEmpty(): boolean {
    return this.#live.size === this.#resident.size && this.#buffers.size === 0 && this.#reducing.size === 0;
  }

  #isThere(bucket: number): boolean {
    const target = this.#storage.get(bucket);
    return target === 'buffer' ? this.#buffers.has(bucket) : target !== undefined && this.#live.has(target);
  }

  #make(value: ValueId): void {
    assert.ok(!this.#live.has(value));
    this.#live.add(value);
  }

  #read(value: ValueId): void {
    const { graph } = this.#step;
    assert.ok(this.#live.has(value));
    for (const target of [...this.#reducing].map((bucket) => this.#storage.get(bucket))) {
      assert.ok(
        typeof target !== 'number' || rootOf(graph, target) !== rootOf(graph, value),
        'a gradient is read too late',
      );
    }
  }

  #bytes(): number {
    const { graph } = this.#step;
    const roots = new Set([...this.#live].map((value) => rootOf(graph, value)).filter((id) => !this.#resident.has(id)));
    return this.#baseBytes + sum([...roots].map((root) => bytesOf(graph, root))) + sum(this.#buffers.values());
  }
}

describe('gradients that are all-reduced on GPUs', () => {
  it('stay untouched until they are applied and use the predicted bytes, also across drains', () => {
    const property = fc.property(arbitraryStep, fc.boolean(), (step, recycling) => {
      const { first, steady, drain, baseBytes } = planned(step, recycling);
      const device = new Device(step, baseBytes);
      for (const schedule of [first, steady, steady, drain, first, drain]) device.do(schedule);
      assert.ok(device.isEmpty());
    });
    fc.assert(property, { numRuns: 500 });
  });

  it('raise the peak by at most their own size plus the packed and receive buffers', () => {
    const property = fc.property(arbitraryStep, (step) => {
      const { graph } = step;
      const { steady, peak } = planned(step);
      const singleRank = planStep({ ...step, buckets: [], singleRank: true, recycling: true }).peak.bytes;
      const gradients = new Set(graph.variables.map(({ localGradient }) => rootOf(graph, localGradient)));
      const packed = steady.events.map((event) => (event.kind === 'pack' ? 4 * event.elements : 0));
      const max = singleRank + sum([...gradients].map((id) => bytesOf(graph, id))) + sum(packed) + receiveBytes;
      assert.ok(peak.bytes <= max, `${peak.bytes} bytes, not ${max}`);
    });
    fc.assert(property, { numRuns: 300 });
  });
});
