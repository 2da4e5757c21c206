import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { copyFixture, fixtureNames, reloadingOracle } from './fixtures.ts';
import { runCases } from './generator.ts';
import { roundTrip } from './round-trip.ts';
import { hayateServer, type Server } from './servers.ts';

describe("round trips from a model's files to its exports", () => {
  let root: string;
  before(() => {
    root = mkdtempSync(join(tmpdir(), 'hayate-round-trips-'));
  });
  after(() => rmSync(root, { recursive: true }));

  describe('of fixtures', function () {
    this.timeout(600_000);
    let hayate: Server;
    before(() => {
      hayate = hayateServer(root);
    });
    after(() => hayate.stop());

    for (const name of fixtureNames())
      it(`keep the loss of ${name}`, async () => {
        const built = copyFixture(name, root);
        assert.deepEqual(await roundTrip(built, hayate, reloadingOracle(hayate, built.folder)), { kind: 'passed' });
      });
  });

  for (const seed of [1, 2, 3])
    it(`agree with transformers and PEFT in 100 random cases of seed ${seed} @long`, async function () {
      this.timeout(3_600_000);
      const indices = [...Array(100).keys()];
      const outcomes = await runCases({ seed, indices, root, keepsFolders: false, print: console.log });
      const { failed = [], refused = [] } = Object.groupBy(outcomes, ({ kind }) => kind);
      assert.deepEqual(failed, []);
      assert.ok(refused.length <= indices.length / 10, `${refused.length} cases were refused`);
    });
});
