import assert from 'node:assert/strict';
import { referencesIn } from './references.ts';

const specifiers = (source: string, file = '/src/train.ts') =>
  referencesIn(file, source).modules.map(({ specifier }) => specifier);

describe('referencesIn', () => {
  it('finds an import with comments inside the braces', () => {
    assert.deepEqual(specifiers(`import {\n  a, // it's first\n  /* b, */ c,\n} from './a.ts';`), ['./a.ts']);
  });

  it('finds module-relative files with comments between the arguments', () => {
    const source = `new URL('a.ts', // worker script
      import.meta.url); new URL('b.ts' /* b */, import.meta.url); join(import.meta.dirname, /* not 'x' */ 'c.csv');`;
    assert.deepEqual(referencesIn('/src/train.ts', source).files, ['/src/a.ts', '/src/b.ts', '/src/c.csv']);
  });

  it('finds imports with non-ASCII names', () => {
    const source = `import { größe } from './größe.ts'; export { 層 } from './層.ts';`;
    assert.deepEqual(specifiers(source), ['./größe.ts', './層.ts']);
  });

  it('ignores references in strings and comments', () => {
    const code = `import a from './a.ts'; import('./b.ts'); require('./c.js'); new URL('./d.ts', import.meta.url)`;
    for (const source of [`f("${code}")`, `f(\`\n${code}\n\`)`, `f(); // ${code}`, `/*\n${code}\n*/`]) {
      assert.deepEqual(referencesIn('/src/train.ts', source), { modules: [], files: [] }, source);
    }
  });

  it('finds dynamic imports with constant specifiers only', () => {
    const source = `import(/* lazy */ './a.ts'); import(\`./b.ts\`); import('./' + name); import(\`./\${name}.ts\`);`;
    assert.deepEqual(specifiers(source), ['./a.ts', './b.ts']);
  });

  it('omits the type imports that Node erases', () => {
    const source = `import type { A } from './a.ts'; import { type B } from './b.ts'; let c: import('./c.ts');`;
    assert.deepEqual(specifiers(source), ['./b.ts']);
  });

  it('does not mistake a division after a type for a regular expression', () => {
    assert.deepEqual(specifiers(`const half = size as Size<1> / 2;\nimport './a.ts';`), ['./a.ts']);
  });

  it('finds require calls, resolved modules and files relative to the module', () => {
    const source = `f({ ...require('a') }); require.resolve('b'); import.meta.resolve('c'); other.require('d');
      new URL('e.ts', import.meta.url); new URL('f.ts', base); join(import.meta.dirname, 'g.ts');`;
    assert.deepEqual(referencesIn('/src/train.js', source), {
      modules: [
        { reference: 'import', specifier: 'c' },
        { reference: 'require', specifier: 'a' },
        { reference: 'require', specifier: 'b' },
      ],
      files: ['/src/e.ts', '/src/g.ts'],
    });
  });

  it('leaves syntax errors for Node to report', () => {
    assert.deepEqual(specifiers(`import './a.ts'; enum Color { Red }`), ['./a.ts']);
    assert.deepEqual(specifiers(`import './a.ts'; const = 1;`), ['./a.ts']);
    for (const file of ['/src/train.ts', '/src/train.js']) assert.deepEqual(specifiers(`f({ 'open`, file), []);
  });
});
