import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import path from 'node:path';
import { fileURLToPath } from 'node:url';
import { ownFiles } from './own-files.ts';

const own = ['..', '../../deploy', '../../operator'].map((folder) => fileURLToPath(new URL(folder, import.meta.url)));
const builtin = fileURLToPath(new URL('builtin/', import.meta.url));

/**
 * The sentence about `error`, and after it where the training program is wrong, as `file:line` or `file:line:column`.
 * @param module path of the program's module, if it has one
 */
export function withPlace(sentence: string, error: unknown, module?: string): string {
  const place = placeOf(error, module);
  return place === undefined ? sentence : `${sentence} (at ${place})`;
}

/** The place in the innermost cause that has one. Else the part of the program that the message is about. */
function placeOf(error: unknown, module: string | undefined): string | undefined {
  const causes: Error[] = [];
  for (let each = error; each instanceof Error; each = each.cause) causes.unshift(each);
  const thrown = causes.map((each) => placeInStack(each) ?? placeOfImport(each)).find((found) => found !== undefined);
  if (thrown !== undefined || module === undefined) return thrown;
  return (
    causes.map((each) => placeOfMistake(each, module)).find((found) => found !== undefined) ??
    placeOfPart(causes.at(-1)?.message ?? '', module)
  );
}

/** The first line of the stack that belongs to the program, not to Hayate or a package. */
function placeInStack({ stack = '' }: Error): string | undefined {
  const [head = '', ...calls] = stack.split('\n');
  // Node puts the place of a mistake in the syntax before the error itself.
  const misspelt = /^(?:file:\/\/)?\/.*:\d+$/.exec(head)?.[0];
  if (misspelt !== undefined) return pathOf(misspelt);
  for (const line of calls) {
    const place = /[\s(]((?:file:\/\/)?\/[^()]+:\d+:\d+)\)?$/.exec(line)?.[1];
    if (place === undefined) continue;
    const file = pathOf(place);
    if (isOfProgram(file)) return file;
  }
  return undefined;
}

function isOfProgram(file: string): boolean {
  if (file.includes('/node_modules/')) return false;
  return file.startsWith(builtin) || !own.some((folder) => file.startsWith(folder));
}

/** Node says what is missing and which file imports it, but not where. */
function placeOfImport({ message }: Error): string | undefined {
  const [, wanted = '', importer = ''] = /^Cannot find \w+ '([^']+)' imported from (\/.+)$/m.exec(message) ?? [];
  const name = path.basename(wanted).replace(/[^\w-]/g, '\\$&');
  return importer === '' || !isOfProgram(importer) ? undefined : lineOf(importer, new RegExp(`['"/]${name}['"/]`));
}

/** Asks `node --check` for the line of a syntax error, since the error itself does not contain it. */
function placeOfMistake(error: Error, module: string): string | undefined {
  if (!(error instanceof SyntaxError)) return undefined;
  for (const { file, text } of ownFiles(module).filter(({ file }) => !file.endsWith('ts'))) {
    const args = ['--check', '--input-type=module', '-'];
    const { stderr } = spawnSync(process.execPath, args, { input: text, encoding: 'utf8' });
    const line = /^\[stdin\]:(\d+)$/m.exec(stderr)?.[1];
    if (line !== undefined) return `${file}:${line}`;
  }
  return undefined;
}

/** Words in Hayate's messages, and the part of a program that they belong to. */
const parts: Readonly<Record<string, string>> = {
  learningRate: 'optimizer',
  batch: 'data',
  dataset: 'data',
  layer: 'model',
  validation: 'validation',
};
const partWords =
  /\b(learningRate|optimizer|loss|initialWeights|parameters|validation|validation|data|dataset|batch|model|layer)\b/;

function placeOfPart(sentence: string, module: string): string {
  const word = partWords.exec(sentence.replace(module, ''))?.[0] ?? '';
  const property = new RegExp(`^\\s*(?:async\\s+)?(?:\\*\\s*)?(?:${parts[word] ?? (word || 'model')})\\s*[:(,]`);
  return lineOf(module, property) ?? lineOf(module, /^export default/) ?? module;
}

function lineOf(file: string, pattern: RegExp): string | undefined {
  const at = textOf(file)
    .split('\n')
    .findIndex((line) => pattern.test(line));
  return at < 0 ? undefined : `${file}:${at + 1}`;
}

function textOf(file: string): string {
  try {
    return readFileSync(file, 'utf8');
  } catch {
    return '';
  }
}

const pathOf = (place: string) => (place.startsWith('file:') ? decodeURI(place.slice('file://'.length)) : place);
