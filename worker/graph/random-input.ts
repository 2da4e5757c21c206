import { fillUniform, generator, type Uniform } from '../engine/random.ts';
import type { RandomInput } from './graph.ts';

/** `pass` is the zero-based number of a micro-batch in the whole job. Without micro-batches, `pass` equals the step. */
type RandomKey = { seed: number; pass: number; rank: number };

/** Returns the RNG key and the value range for a uniform random input. Returns undefined for other distributions. */
export function uniformOf({ distribution }: RandomInput, index: number, at: RandomKey): Uniform | undefined {
  if (distribution.kind !== 'uniform') return undefined;
  const random = generator(at.seed, at.pass, at.rank, index);
  const word = () => ((random() * 2 ** 24) ^ ((random() * 2 ** 24) << 8)) >>> 0;
  const { min, max } = distribution;
  return { key: [word(), word()], min, width: max - min };
}

/**
 * Fills `target` with the random values for one pass and rank. `index` is the position in `Graph.randomInputs`.
 * The result is deterministic, so a resumed run reproduces its dropout masks.
 */
export function sampleInto(input: RandomInput, index: number, at: RandomKey, target: Float32Array): void {
  const { distribution } = input;
  if (distribution.kind === 'uniform') return fillUniform(uniformOf(input, index, at)!, target);
  const random = generator(at.seed, at.pass, at.rank, index);
  for (let i = 0; i < target.length; i += 2) {
    const radius = Math.sqrt(-2 * Math.log(1 - random())) * distribution.stddev;
    const angle = 2 * Math.PI * random();
    target[i] = distribution.mean + radius * Math.cos(angle);
    if (i + 1 < target.length) target[i + 1] = distribution.mean + radius * Math.sin(angle);
  }
}
