import assert from 'node:assert/strict';
import { findCycles, parseSource } from './import-graph.ts';

const cyclesOf = (files: Record<string, string>) =>
  findCycles(Object.entries(files).map(([file, text]) => parseSource(file, text)));

describe('the import graph', () => {
  it('includes type-only, re-exported and dynamic imports', () => {
    const { imports, runtimeImports } = parseSource(
      'worker/a.ts',
      `import type { B } from './b.ts';
       import { c, // it's a comment; really
       } from '@hayate/local/c.ts';
       export * from './d.ts';
       await import('./e.ts');`,
    );
    assert.deepEqual(runtimeImports, ['deploy/local/c.ts', 'worker/d.ts', 'worker/e.ts']);
    assert.deepEqual(imports, ['worker/b.ts', ...runtimeImports]);
  });

  it('finds a type-only cycle between files', () => {
    const files = { 'a.ts': `import './b.ts';`, 'b.ts': `import type { A } from './a.ts';` };
    assert.deepEqual(cyclesOf(files), ['a.ts → b.ts → a.ts']);
  });

  it('finds a cycle between directories whose files have none', () => {
    const files = { 'w/a/1.ts': `import '../b/1.ts';`, 'w/b/2.ts': `import '../a/2.ts';` };
    assert.deepEqual(cyclesOf(files), ['w/a → w/b → w/a']);
  });

  it('accepts a diamond', () => {
    assert.deepEqual(cyclesOf({ 'a.ts': `import './b.ts'; import './c.ts';`, 'b.ts': `import './c.ts';` }), []);
  });
});
