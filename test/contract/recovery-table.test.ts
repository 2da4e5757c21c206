import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import path from 'node:path';

/** A row of the output of `npm run bench -- recovery --json`. */
interface Measurement {
  name: string;
  passed: boolean;
  seconds?: number;
}

const docs = path.resolve(import.meta.dirname, '../../docs');

describe('The table of recovery in the benchmarks', () => {
  const page = readFileSync(path.join(docs, 'benchmarks.md'), 'utf8');
  const [section = ''] = /^### Recovery\n.*?(?=^### )/ms.exec(page) ?? [];

  /** Maps each scenario to its seconds. Of the saved outputs that the section links to, a later one wins. */
  function savedSeconds(): Map<string, number | undefined> {
    const links = Array.from(section.matchAll(/\]\((\S+-recovery\.json)\)/g), ([, link]) => link!);
    assert.notDeepEqual(links, []);
    const measurements = links.flatMap((link): Measurement[] =>
      JSON.parse(readFileSync(path.join(docs, link), 'utf8')),
    );
    return new Map(measurements.map(({ name, passed, seconds }) => [name, passed ? seconds : undefined]));
  }

  it('has each scenario of the saved output, with its measured time', () => {
    const rows = section.split('\n').filter((line) => line.startsWith('|'));
    const published = rows.slice(2).map((row) => {
      const [, , seconds, scenario = ''] = row.split('|').map((cell) => cell.trim());
      return [scenario.replaceAll('`', ''), Number(seconds)] as const;
    });
    assert.deepEqual(new Map(published), savedSeconds());
  });

  it('is the source of the times in its finding', () => {
    const seconds = savedSeconds();
    const claim = `from a drain in ${seconds.get('drain')} s, and from a node's loss of power in ${seconds.get('off')} s`;
    assert.ok(section.replaceAll(/\s+/g, ' ').includes(claim), `the section does not say "${claim}"`);
  });
});
