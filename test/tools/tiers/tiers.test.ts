import assert from 'node:assert/strict';
import { globSync, readFileSync } from 'node:fs';
import path from 'node:path';
import * as fc from 'fast-check';
import cluster from '../../cluster/mocha.json' with { type: 'json' };
import { partOf, tiers } from './tiers.ts';

const root = path.resolve(import.meta.dirname, '../../..');

describe('test tiers', () => {
  it('select every combination of tags exactly once', () => {
    const { unit: _, ...disjoint } = tiers;
    fc.assert(
      fc.property(fc.shuffledSubarray(['@integration', '@e2e', '@native', '@gpu', '@long', 'two\nlines']), (words) => {
        const title = `suite ${words.join(' ')} test`;
        assert.equal(Object.values(disjoint).filter(({ titles }) => titles.test(title)).length, 1);
      }),
    );
  });

  it('run every part of the native and e2e tiers in CI', () => {
    const script = readFileSync(path.join(root, '.ci/run'), 'utf8');
    const parts = new Set(globSync(tiers.e2e.files, { cwd: root, exclude: ['**/node_modules'] }).map(partOf));
    for (const tier of ['native', 'e2e']) {
      const named = [...script.matchAll(new RegExp(`test:${tier} -- --parts=([\\w,]+)`, 'g'))];
      assert.deepEqual(new Set(named.flatMap(([, list]) => list!.split(','))), parts);
    }
  });

  it('leave no file with the cluster tag out of the cluster suite', () => {
    const listed = globSync(cluster.spec, { cwd: root });
    const unlisted = globSync(tiers.integration.files, { cwd: root })
      .filter((file) => /@cluster['"`]/.test(readFileSync(path.join(root, file), 'utf8')))
      .filter((file) => !listed.includes(file));
    assert.deepEqual(unlisted, []);
  });
});
