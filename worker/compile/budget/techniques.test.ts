import assert from 'node:assert/strict';
import { globSync, readFileSync } from 'node:fs';
import path from 'node:path';
import { plainStrategy, type Strategy } from '../strategy.ts';
import type { Candidate } from './estimate.ts';
import { describeCandidate, dimensions, techniques } from './techniques.ts';

function candidateOf(changes: Partial<Strategy>, recomputedFraction = 0): Candidate {
  const bytes = { deviceBytes: 0, residentBytes: 0, hostBytes: 0, needsSharedStorage: false };
  const strategy = { ...plainStrategy, forwardSegments: 8, ...changes };
  return { ...bytes, computeSeconds: 1, exposedSeconds: 0, recomputedFraction, strategy };
}

describe('the table of techniques', () => {
  it('gives the search a way to change each number', () => {
    const unsearched = dimensions.filter((name) => !techniques[name].moves && !techniques[name].lastResort);
    assert.deepEqual(unsearched, []);
  });

  it('describes a plan, or only what it does beyond another plan', () => {
    const plan = candidateOf({ sharding: 'Full', recomputation: 2, lossChunks: 4 }, 0.25);
    const savings = 'recompute 25 % of the forward pass, loss in 4 chunks';
    assert.equal(describeCandidate(plan), `Full sharding, ${savings}, about 8 forward segments`);
    assert.equal(describeCandidate(plan, candidateOf({ sharding: 'Full' })), savings);
  });

  // Sharding is exempt, because it is also a setting of the job, which the advice must be able to name.
  it('is the only place where the search and the advice name a technique', () => {
    const names = Object.keys(techniques)
      .filter((name) => name !== 'sharding')
      .join('|');
    const mention = new RegExp(`[.'](${names})\\b(?![/.]\\w)|[{,]\\s+(${names})(:|,| })`);
    const folder = path.dirname(import.meta.dirname);
    const files = globSync('{budget,advice}/*.ts', { cwd: folder, exclude: ['**/*.test.ts', '**/techniques.ts'] });
    const codeOf = (file: string) => readFileSync(path.join(folder, file), 'utf8').replace(/^ *(\/\/|\/?\*).*$/gm, '');
    assert.ok(files.length > 10);
    assert.deepEqual(
      files.filter((file) => mention.test(codeOf(file))),
      [],
    );
  });
});
