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

/** What a GPU holds: does what streams say one after the other, and finds out who disturbs a sum. */
class Device {
  readonly #step: ArbitraryStep;
  readonly #resident: ReadonlySet<ValueId>;
  readonly #baseBytes: number;
  readonly #alive: Set<ValueId>;
  readonly #buffers = new Map<number, number>();
  /** Parts handed over, by bucket, until it is submitted. */
  readonly #parts = new Map<number, ValueId[]>();
  /** Where submitted buckets are summed: in a gradient, or in their buffer. */
  readonly #places = new Map<number, ValueId | 'buffer'>();
  /** Buckets that are being summed. */
  readonly #summing = new Set<number>();

  constructor(step: ArbitraryStep, baseBytes: number) {
    const { variables, constants } = step.graph;
    this.#step = step;
    this.#baseBytes = baseBytes;
    this.#resident = new Set([...variables, ...constants].map(({ value }) => value));
    this.#alive = new Set(this.#resident);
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
          assert.ok(this.#alive.has(event.value));
          this.#parts.set(event.bucket, [...(this.#parts.get(event.bucket) ?? []), event.value]);
          break;
        case 'pack':
          assert.ok(!this.#buffers.has(event.bucket));
          for (const value of this.#parts.get(event.bucket) ?? []) this.#read(value);
          this.#parts.set(event.bucket, []);
          this.#buffers.set(event.bucket, 4 * event.elements);
          break;
        case 'submit': {
          assert.ok(!this.#summing.has(event.bucket));
          const parts = this.#parts.get(event.bucket) ?? [];
          assert.equal(parts.length, this.#buffers.has(event.bucket) ? 0 : 1);
          this.#parts.delete(event.bucket);
          this.#places.set(event.bucket, parts[0] ?? 'buffer');
          this.#summing.add(event.bucket);
          break;
        }
        case 'await':
          assert.ok(this.#summing.delete(event.bucket));
          break;
        case 'release':
          assert.ok(!this.#summing.has(event.bucket) && this.#buffers.delete(event.bucket));
          break;
        case 'free':
          assert.ok(this.#alive.delete(event.value));
          for (const bucket of this.#summing) assert.ok(this.#isThere(bucket), 'a gradient is freed too early');
          break;
        case 'apply':
        case 'accumulate':
        case 'constrain':
          assert.fail('ranks of a group apply nothing, and these accumulate nothing and have no constraints');
          break;
        case 'update':
        case 'average':
          assert.ok(!this.#summing.has(event.bucket) && this.#isThere(event.bucket));
          break;
        default:
          throw new TypeError(`unknown event ${JSON.stringify(event satisfies never)}`);
      }
      assert.equal(liveBytes[at], this.#bytes());
    });
  }

  isEmpty(): boolean {
    return this.#alive.size === this.#resident.size && this.#buffers.size === 0 && this.#summing.size === 0;
  }

  #isThere(bucket: number): boolean {
    const place = this.#places.get(bucket);
    return place === 'buffer' ? this.#buffers.has(bucket) : place !== undefined && this.#alive.has(place);
  }

  #make(value: ValueId): void {
    assert.ok(!this.#alive.has(value));
    this.#alive.add(value);
  }

  #read(value: ValueId): void {
    const { graph } = this.#step;
    assert.ok(this.#alive.has(value));
    for (const place of [...this.#summing].map((bucket) => this.#places.get(bucket))) {
      assert.ok(
        typeof place !== 'number' || rootOf(graph, place) !== rootOf(graph, value),
        'a gradient is read too late',
      );
    }
  }

  #bytes(): number {
    const { graph } = this.#step;
    const roots = new Set(
      [...this.#alive].map((value) => rootOf(graph, value)).filter((id) => !this.#resident.has(id)),
    );
    return this.#baseBytes + sum([...roots].map((root) => bytesOf(graph, root))) + sum(this.#buffers.values());
  }
}

describe('gradients that GPUs add', () => {
  it('stay untouched until their sums are taken in, in the bytes predicted, wherever all sums are taken in between', () => {
    const property = fc.property(arbitraryStep, fc.boolean(), (step, recycling) => {
      const { first, steady, drain, baseBytes } = planned(step, recycling);
      const device = new Device(step, baseBytes);
      for (const stream of [first, steady, steady, drain, first, drain]) device.do(stream);
      assert.ok(device.isEmpty());
    });
    fc.assert(property, { numRuns: 500 });
  });

  it('raise the peak by no more than themselves, the buffers that they are packed into, and the receive buffers', () => {
    const property = fc.property(arbitraryStep, (step) => {
      const { graph } = step;
      const { steady, peak } = planned(step);
      const alone = planStep({ ...step, buckets: [], alone: true, recycling: true }).peak.bytes;
      const gradients = new Set(graph.variables.map(({ localGradient }) => rootOf(graph, localGradient)));
      const packed = steady.events.map((event) => (event.kind === 'pack' ? 4 * event.elements : 0));
      const most = alone + sum([...gradients].map((id) => bytesOf(graph, id))) + sum(packed) + receiveBytes;
      assert.ok(peak.bytes <= most, `${peak.bytes} bytes, not ${most}`);
    });
    fc.assert(property, { numRuns: 300 });
  });
});
