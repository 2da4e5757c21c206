import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { namesOf } from '../checkpoint/frozen.ts';
import { heldElements } from '../checkpoint/shards.ts';
import { planRounds, stagedIn, stagingBytes } from './base-weights.ts';

describe('the rounds in which the weights of a base model are loaded', () => {
  const specs = fc.array(fc.record({ size: fc.nat(40), isBfloat16: fc.boolean(), isSharded: fc.boolean() }));

  it('are the same on all ranks, and put each weight once into its own part of a small buffer', () => {
    const property = fc.property(specs, fc.integer({ min: 2, max: 5 }), fc.nat(200), (all, count, maxBytes) => {
      const roundsOf = (index: number) => {
        const weights = all.map(({ size, isBfloat16, isSharded }, at) => {
          return { name: String(at), shape: [size], isBfloat16, shard: isSharded ? { index, count } : undefined };
        });
        return planRounds(weights, maxBytes);
      };
      const rounds = roundsOf(count - 1);
      assert.deepEqual(rounds.map(namesOf), roundsOf(0).map(namesOf));
      assert.deepEqual(namesOf(rounds.flat()).sort(), [...all.keys()].map(String).sort());
      const staging = new SharedArrayBuffer(stagingBytes(rounds));
      for (const round of rounds) {
        assert.ok(round.length === 1 || stagingBytes([round]) <= maxBytes);
        assert.equal(new Set(round.map(({ shard }) => shard?.count)).size, 1);
        const tensors = stagedIn(staging, round);
        tensors.forEach(({ data }, at) => data.fill(at + 1));
        const expected = round.map((weight, at) =>
          new (weight.isBfloat16 ? Uint16Array : Float32Array)(heldElements(weight)).fill(at + 1),
        );
        assert.deepEqual(
          tensors.map(({ data }) => data),
          expected,
        );
      }
    });
    fc.assert(property);
  });
});
