import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { layOutArena } from './arena.ts';
import { ChunkTransport } from './chunks.ts';
import { createKernel, sharedMemory } from './reduce/kernel.ts';
import { SharedState } from './shared-state.ts';
import type { Stream } from './transport/stream.ts';

/** A loopback stream whose bytes a test can corrupt. */
class Wire implements Stream {
  bytes = new Uint8Array();

  write(header: Uint8Array, payload: Uint8Array): void {
    this.bytes = new Uint8Array([...header, ...payload]);
  }

  read(header: Uint8Array, payload: Uint8Array): void {
    header.set(this.bytes.subarray(0, header.length));
    payload.set(this.bytes.subarray(header.length, header.length + payload.length));
  }

  flush(): void {}
}

const elements = 37;
const name = { plan: 3, step: 5, bucket: 0, content: 'localGradient', offset: 16 } as const;

function open() {
  const buckets = [{ id: 0, layer: 0, elements, parts: [], collective: 'one-shot', reason: '' } as const];
  const arena = layOutArena(
    { worldSize: 2, ranksPerHost: 1, order: 'FIFO', chunkBytes: 4096, buckets },
    [{ by: 'computeThread' }],
    0,
  );
  const memory = sharedMemory(arena.bytes);
  const wire = new Wire();
  const kernel = createKernel(memory, arena.computeThread.scratch);
  const state = new SharedState(memory.buffer, 1);
  const streams = [undefined, wire];
  const chunks = new ChunkTransport({
    streams,
    memory: memory.buffer,
    kernel,
    slots: arena.computeThread,
    state,
    thread: 0,
  });
  const [outgoing, received] = [arena.buckets[0]!, arena.computeThread.received];
  const view = (at: number) => new Float32Array(memory.buffer, at, elements);
  return { wire, chunks, outgoing, received, view };
}

describe('chunks', () => {
  it('round-trip unchanged', () => {
    const { chunks, outgoing, received, view } = open();
    view(outgoing).forEach((_, i, all) => (all[i] = i - 0.5));
    chunks.send([1], name, outgoing, 4 * elements);
    chunks.receive(1, name, received, 4 * elements);
    assert.deepEqual(view(received), view(outgoing));
  });

  it('are rejected, blaming the sender, if a bit is flipped or two words are swapped', () => {
    const { wire, chunks, outgoing, received, view } = open();
    fc.assert(
      fc.property(
        fc.array(fc.float({ noNaN: true }), { minLength: elements, maxLength: elements }),
        fc.nat((32 + 4 * elements) * 8 - 1),
        fc.nat(elements - 1),
        fc.nat(elements - 1),
        (numbers, bit, one, other) => {
          view(outgoing).set(numbers);
          const rejected = { code: 'corruptFrame', blamedRank: 1 };
          chunks.send([1], name, outgoing, 4 * elements);
          wire.bytes[bit >> 3]! ^= 1 << (bit & 7);
          assert.throws(() => chunks.receive(1, name, received, 4 * elements), rejected);

          chunks.send([1], name, outgoing, 4 * elements);
          const words = new Uint32Array(wire.bytes.buffer, 32);
          [words[one], words[other]] = [words[other]!, words[one]!];
          if (words[one] !== words[other])
            assert.throws(() => chunks.receive(1, name, received, 4 * elements), rejected);
        },
      ),
    );
  });

  it('are rejected if they are out of sequence', () => {
    const { chunks, outgoing, received } = open();
    for (const other of [{ plan: 2 }, { step: 6 }, { bucket: 1 }, { content: 'sum' }, { offset: 0 }] as const) {
      chunks.send([1], { ...name, ...other }, outgoing, 4 * elements);
      assert.throws(() => chunks.receive(1, name, received, 4 * elements), /from rank 1: unexpected chunk/);
    }
  });
});
