import assert from 'node:assert/strict';
import { dependenciesOf, reachedTests } from './reach.ts';

const modules = {
  'app/sum.ts': 'export type Sum = number;',
  'app/mean.ts': "import './sum.ts';",
  'app/pool.ts': "new Worker(new URL('./thread.ts', import.meta.url));",
  'app/thread.ts': "await import('./mean.ts');",
  'app/mean.test.ts': "import './mean.ts';",
  'app/pool.test.ts': "import './pool.ts'; const root = path.resolve(import.meta.dirname, '../');",
  'app/types.test.ts': "import type { Sum } from './sum.ts';",
  'test/cli.test.ts': "spawn('app/pool.ts'); read('./fixtures/' + name);",
};
const dependencies = new Map(Object.entries(modules).map(([file, text]) => [file, dependenciesOf(file, text)]));
const tests = Object.keys(modules).filter((file) => file.endsWith('.test.ts'));
const reachedBy = (...changed: string[]) => reachedTests(tests, changed, dependencies);

describe('the tests that a change reaches', () => {
  it('follow imports, threads and child processes, but not types', () => {
    assert.deepEqual(reachedBy('app/sum.ts'), ['app/mean.test.ts', 'app/pool.test.ts', 'test/cli.test.ts']);
    assert.deepEqual(reachedBy('app/pool.ts'), ['app/pool.test.ts', 'test/cli.test.ts']);
  });

  it('include a changed test, and the readers of a changed fixture', () => {
    assert.deepEqual(reachedBy('app/types.test.ts'), ['app/types.test.ts']);
    assert.deepEqual(reachedBy('test/fixtures/rows/a.csv'), ['test/cli.test.ts']);
  });

  it('are none for a file that nothing names, and all for the dependencies', () => {
    assert.deepEqual(reachedBy('NOTICE'), []);
    assert.deepEqual(reachedBy('package-lock.json'), tests);
  });
});
