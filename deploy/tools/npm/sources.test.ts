import assert from 'node:assert/strict';
import { forPackage } from './sources.ts';

describe('A source file in the package', () => {
  const sources = new Set(['worker/main.ts', 'worker/page/page.ts', 'crds/world-size.ts', 'deploy/local/cluster.ts']);
  const packed = (text: string, file = 'worker/page/page.ts') => forPackage(file, text, sources);

  it('is JavaScript, with each statement on its line', () => {
    const { file, text } = packed(`interface A {\n  a: number;\n}\nexport const one: number = 1 as number;`);
    assert.equal(file, 'worker/page/page.js');
    assert.match(text, /^\s*\n\s*\n\s*\nexport const one=1;$/);
  });

  it('keeps doc comments only in type declarations', () => {
    const text = `export const a = '疾風 /** b */';\n/**\n * α\n */\nexport const c = 1;`;
    assert.equal(packed(text).text, `export const a='疾風 /** b */';\n\n\n\nexport const c=1;`);
    assert.equal(packed(text, 'a.d.ts').text, text);
  });

  it('has no line comments or blanked types, but keeps the spaces of strings', () => {
    const text = `/* 疾風 */\n// 😀\nconst a: '😀' | string = '//   b';`;
    assert.match(packed(text).text, /^\n\nconst a\s{1,5}='\/\/ {3}b';$/);
  });

  it('has no needless spaces, except in literals', () => {
    const text = "if ('疾風😀') {\n  a(` \n  b`); \n  c(/, /, ' = ', d - -1);\n}";
    assert.equal(packed(text).text, "if('疾風😀'){\na(` \n  b`);\nc(/, /,' = ',d - -1);\n}");
  });

  it('rewrites source paths in imports, threads and processes', () => {
    for (const [written, expected] of [
      [`import { a } from '../main.ts';`, `import{a}from '../main.js';`],
      [`import { a } from '@hayate/crds/world-size.ts';`, `import{a}from '../../crds/world-size.js';`],
      [`import('@hayate/local/cluster.ts');`, `import('../../deploy/local/cluster.js');`],
      [`new URL('page.ts', import.meta.url);`, `new URL('./page.js',import.meta.url);`],
    ]) {
      assert.equal(packed(written ?? '').text, expected);
    }
  });

  it('rewrites an import with a comment and non-ASCII names', () => {
    const { text } = forPackage('a.ts', `import { /* it's */ größe } from './größe.ts';`, new Set(['größe.ts']));
    assert.equal(text, `import{/* it's */ größe}from './größe.js';`);
  });

  it('keeps the names of files that are not ours', () => {
    for (const text of [`const module='./train.ts';`, `const extensions=['.ts','.js'];`, `import 'mine.ts';`]) {
      assert.equal(packed(text).text, text);
    }
  });
});
