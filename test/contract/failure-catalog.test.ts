import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import path from 'node:path';

const docs = path.resolve(import.meta.dirname, '../../docs/design');
const read = (file: string) => readFileSync(path.join(docs, file), 'utf8');

/** A link's optional title is part of the test's title. */
const linksOf = (entry: string) => [...entry.matchAll(/\[test\]\((\S+\.test\.ts)(?: (["'])(.*?)\2)?\)/g)];
const titlesOf = (file: string) => [...read(file).matchAll(/\bit\(\s*(['"`])(.*?)\1,/g)].map((match) => match[2]!);

describe('the catalog of failures', () => {
  const failures = read('failures.md');

  it('links only to tests that exist', () => {
    assert.notDeepEqual(linksOf(failures), []);
    const broken = linksOf(failures).filter(
      ([, file = '', , part = '']) => !titlesOf(file).some((title) => title.includes(part)),
    );
    assert.deepEqual(
      broken.map(([link]) => link),
      [],
    );
  });
});
