import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { runDirectory, workDirectory } from '@hayate/local/kubelet/pod-process.ts';
import { readReports } from './run-results.ts';

describe('the final reports of a local run', () => {
  let directory: string;
  beforeEach(() => (directory = mkdtempSync(join(tmpdir(), 'hayate-reports-'))));
  afterEach(() => rmSync(directory, { recursive: true }));

  it('are missing, and not unreadable, if no rank has written one', () => {
    assert.deepEqual(readReports(directory, 'uid'), { ranks: [], unreadable: [] });
  });

  it('name each file that cannot be read, and what is wrong with it', () => {
    const reports = join(workDirectory(runDirectory(directory), 'uid'), 'reports');
    mkdirSync(join(reports, '2.json'), { recursive: true });
    writeFileSync(join(reports, '0.json'), '{"rank": 0, "worldSize"');
    writeFileSync(join(reports, '1.json'), '{"rank": "one"}');
    const { ranks, unreadable } = readReports(directory, 'uid');
    assert.deepEqual([ranks.length, unreadable.length], [0, 3]);
    assert.match(unreadable[0]!, /^cannot read \/.*0\.json: .*JSON/);
    assert.match(unreadable[1]!, /1\.json: rank: .*expected number, received string/);
    assert.match(unreadable[2]!, /2\.json: EISDIR/);
  });
});
