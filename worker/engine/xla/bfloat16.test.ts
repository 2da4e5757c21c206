import assert from 'node:assert/strict';
import { fromBfloat16, toBfloat16 } from './bfloat16.ts';

describe('bfloat16', () => {
  const halves = Uint16Array.from({ length: 150_001 }, (_, at) => (at % 2) * 0x8000 + ((at + 1) % 0x7f80));
  const words = Uint32Array.from(halves, (half) => half * 0x1_0000);

  it('is widened to the upper half of a float32, also into a buffer that was in use', () => {
    const target = new Float32Array(halves.length + 2).fill(Math.PI).subarray(1);
    assert.deepEqual(fromBfloat16(halves, target), new Float32Array(words.buffer));
  });

  it('keeps exact values, and rounds the few others among them', () => {
    const inexact = words.with(70_000, words[70_000]! + 0x8001).with(150_000, words[150_000]! + 0x7fff);
    const values = new Float32Array(inexact.buffer).subarray(1);
    assert.deepEqual(toBfloat16(values), halves.with(70_000, halves[70_000]! + 1).subarray(1));
  });
});
