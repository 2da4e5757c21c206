import assert from 'node:assert/strict';
import type { AllReduce } from '../../communication/all-reduce.ts';
import { groupOf } from '../../communication/schedule/sharding.ts';
import { type SumTree, sumTree } from '../../communication/testing/tree.ts';
import type { Bucket } from '../../communication/types.ts';
import type { DeviceAllReduce, Engine } from '../engine.ts';
import type { Handle } from '../tensor.ts';
import { extendEngine } from './test-engines.ts';

/** Overwrites a gradient while its all-reduce is in flight, so that tests detect premature use. */
const poisonValue = -123;

/** A bucket that a rank has started and not joined yet. */
interface Started {
  tensor: Handle;
  first: number;
  round: number;
}

/**
 * An all-reduce between ranks that share one thread, with either the host interface ({@link onHost}) or the GPU
 * interface ({@link attach}). Both reduce in the same order. All ranks must submit a bucket before any waits for it.
 */
export class EmulatedAllReduce {
  /** Must be set before the first step. */
  buckets: readonly Bucket[] = [];
  readonly #worldSize: number;
  /** Keyed by bucket and round, then indexed by rank. */
  readonly #gradients = new Map<string, Float32Array[]>();

  constructor(worldSize: number) {
    this.#worldSize = worldSize;
  }

  /** Returns a rank's host all-reduce. */
  onHost(rank: number): AllReduce<Float32Array> {
    const outgoing = this.buckets.map(({ elements }) => new Float32Array(elements));
    const rounds = this.buckets.map(() => 0);
    return {
      outgoing: (bucket) => outgoing[bucket] as Float32Array,
      submit: (bucket) => {
        const round = (rounds[bucket] ?? 0) + 1;
        rounds[bucket] = round;
        this.#submit({ bucket, round, rank }, (outgoing[bucket] as Float32Array).slice());
      },
      await: (bucket) => {
        outgoing[bucket]?.set(this.#resultOf(bucket, rounds[bucket] ?? 0, rank));
        return 0;
      },
      reduced: (bucket) => outgoing[bucket] as Float32Array,
      transfer: () => undefined,
      setOrder: () => {},
    };
  }

  /**
   * Adds a device all-reduce to an XLA engine. A gradient is poisoned between `start` and `join`, so any use of it
   * fails the test.
   */
  attach(engine: Engine, rank: number): Engine & { allReduce: DeviceAllReduce } {
    const started = new Map<number, Started>();
    let onHost: AllReduce<Float32Array> | undefined;
    const host = () => (onHost ??= this.onHost(rank));
    const write = (numbers: Float32Array, { tensor, first }: Started) => {
      const all = engine.read(tensor) as Float32Array;
      all.set(numbers, first);
      engine.compiler?.overwrite(tensor, all);
    };
    const allReduce: DeviceAllReduce = {
      device: 'emulated',
      library: 'none',
      getUniqueId: () => new Uint8Array(),
      connect: () => {},
      allocate: (types) => engine.compiler?.allocateGradients(types) ?? [],
      startFromHost: (bucket, values) => {
        host().outgoing(bucket).set(values);
        host().submit(bucket);
      },
      awaitOnHost: (bucket) => {
        host().await(bucket);
        return host().reduced(bucket).slice();
      },
      start: ({ bucket, first }, tensor) => {
        const now = { tensor, first, round: (started.get(bucket)?.round ?? 0) + 1 };
        const gradient = this.#read(engine, bucket, now);
        this.#submit({ bucket, round: now.round, rank }, gradient);
        started.set(bucket, now);
        write(new Float32Array(gradient.length).fill(poisonValue), now);
      },
      join: (bucket) => {
        const now = started.get(bucket) as Started;
        const isUntouched = this.#read(engine, bucket, now).every((number) => number === poisonValue);
        assert.ok(isUntouched, `bucket ${bucket} was modified during its all-reduce`);
        write(this.#resultOf(bucket, now.round, rank), now);
      },
      broadcast: () => assert.fail('the emulated all-reduce cannot broadcast'),
      check: () => {},
      close: () => {},
    };
    return extendEngine(engine, { allReduce });
  }

  #submit({ bucket, round, rank }: { bucket: number; round: number; rank: number }, gradient: Float32Array): void {
    const others = this.#gradients.get(`${bucket} ${round}`) ?? [];
    others[rank] = gradient;
    this.#gradients.set(`${bucket} ${round}`, others);
  }

  #read(engine: Engine, bucket: number, { tensor, first }: Started): Float32Array {
    const numbers = new Float32Array(this.buckets[bucket]?.elements ?? 0);
    const transfer = engine.send(tensor, numbers, first);
    engine.transfers?.wait(transfer);
    return numbers;
  }

  /** A reduce-scatter poisons the shards of other ranks. */
  #resultOf(bucket: number, round: number, rank: number): Float32Array {
    const { phase, elements, level = 'withinPod', shards = this.#worldSize } = this.buckets[bucket] as Bucket;
    const inputs = this.#gradients.get(`${bucket} ${round}`);
    const group = groupOf(rank, this.#worldSize, level, shards);
    const ownerOf = (at: number) => group[Math.floor((at * shards) / elements)]!;
    return this.#sumOf(bucket, round, group).map((sum, at) => {
      if (phase === 'all-gather') return inputs?.[ownerOf(at)]?.[at] as number;
      return phase === undefined || ownerOf(at) === rank ? sum : poisonValue;
    });
  }

  #sumOf(bucket: number, round: number, group: readonly number[]): Float32Array {
    const gradients = this.#gradients.get(`${bucket} ${round}`) ?? [];
    const added = (tree: SumTree): Float32Array => {
      if (typeof tree === 'number') {
        const gradient = gradients[group[tree]!];
        assert.ok(gradient, `rank ${group[tree]} has not started bucket ${bucket}`);
        return gradient;
      }
      const [left, right] = [added(tree[0]), added(tree[1])];
      return left.map((number, at) => number + (right[at] as number));
    };
    return added(sumTree(group.length));
  }
}
