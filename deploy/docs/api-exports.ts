import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import path from 'node:path';

export interface Export {
  name: string;
  doc: string;
  /** The indented lines of the declaration. */
  body: string;
  /** The declaration, without the body of a function or class. */
  signature: string;
}

const declaration = /(?:^\/\*\*((?:(?!\*\/)[\s\S])*)\*\/\n)?^export (?:async )?\w+ (\w+).*\n((?: .*\n)*)/gm;
const reexport = /^export (?:type )?(?:\*|\{([^}]*)\})(?: from '(.*)')?;/gm;

/** The declarations that a module exports, following re-exports. Fails if one cannot be found. */
export function exportsOf(file: string): Export[] {
  const text = readFileSync(file, 'utf8');
  const from = (specifier = '') => exportsOf(path.resolve(path.dirname(file), specifier));
  const own = [...text.matchAll(declaration)].map(([, doc = '', name = '', body = '']) => ({
    name,
    doc,
    body,
    signature: signatureOf(text, name),
  }));
  const lists = [...text.matchAll(reexport)];
  assert.equal(own.length + lists.length, text.match(/^export /gm)?.length, `${file} has an unknown form of export`);
  const others = lists.flatMap(([, names, specifier]) => {
    if (names === undefined) return from(specifier);
    return (names.match(/\b(?!type\b)\w+/g) ?? []).map((name) => {
      const source = specifier ?? new RegExp(`^import [^;]*\\b${name}\\b[^;]*'(.*)';`, 'm').exec(text)?.[1];
      return from(source).find((each) => each.name === name) ?? assert.fail(`${source} does not declare ${name}`);
    });
  });
  return [...own, ...others];
}

function signatureOf(text: string, name: string): string {
  const pattern = new RegExp(`^export ((?:async )?\\w+ ${name}\\b.*\\n(?:[ )}>].*\\n|\\n(?= ))*)`, 'm');
  const whole = pattern.exec(text)?.[1] ?? name;
  return /^(type|interface|const) /.test(whole)
    ? whole
    : (/^(?:\S.*?|[^]*?\n\S.*?)(?= \{\n)/.exec(whole)?.[0] ?? whole);
}
