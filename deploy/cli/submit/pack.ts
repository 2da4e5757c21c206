import { createHash } from 'node:crypto';
import path from 'node:path';
import type { ProgramSpec } from '@hayate/crds/program.ts';
import type { ProgramFile } from '@hayate/worker/program/program-files.ts';

export interface Packed {
  /** Changes whenever a file changes. */
  digest: string;
  data: Record<string, string>;
  module: string;
  /** Maps each ConfigMap key to the path of its file in the volume. Undefined if every key equals its path. */
  items: NonNullable<ProgramSpec['configMap']>['items'];
  /** Files that the program may read but that are not packed. */
  omitted: string[];
}

export type Packing =
  | { ok: true; packed: Packed }
  /** The program imports these npm packages, so it needs an image. */
  | { ok: false; packages: string[] }
  | { ok: false; problems: string[] };

/** Size limit of a ConfigMap's values. */
const maxBytes = 2 ** 20;

/** Packs a program's files into ConfigMap data, or returns why they cannot be packed. The entry module comes first. */
export function pack([entry, ...others]: readonly [ProgramFile, ...ProgramFile[]]): Packing {
  const files = [entry, ...others];
  const root = commonDirectory(files.map(({ file }) => path.dirname(file)));
  const shown = (file: string) => path.relative(root, file);
  const problems = files.flatMap((file) => importProblems(file, shown(file.file)));
  if (problems.length > 0) return { ok: false, problems };
  const packages = [...new Set(files.flatMap((file) => file.packages))].sort();
  if (packages.length > 0) return { ok: false, packages };
  const bytes = files.reduce((sum, { text }) => sum + text.length, 0);
  if (bytes > maxBytes) return { ok: false, problems: [sizeProblem(files, bytes, shown)] };
  const keys = keysOf(files.map(({ file }) => shown(file)).sort());
  const texts = new Map(files.map(({ file, text }) => [shown(file), text.toString('utf8')]));
  const isFlat = [...keys].every(([name, key]) => name === key);
  return {
    ok: true,
    packed: {
      digest: digestOf(keys, texts),
      data: Object.fromEntries([...keys].map(([name, key]) => [key, texts.get(name) ?? ''])),
      module: shown(entry.file),
      items: isFlat ? undefined : [...keys].map(([name, key]) => ({ key, path: name })),
      omitted: [...new Set(files.flatMap(({ data }) => data).map(shown))].sort(),
    },
  };
}

function digestOf(keys: ReadonlyMap<string, string>, texts: ReadonlyMap<string, string>): string {
  const hash = createHash('sha256');
  for (const name of keys.keys()) hash.update(JSON.stringify([name, texts.get(name)]));
  return hash.digest('hex').slice(0, 10);
}

function commonDirectory([first = '/', ...directories]: readonly string[]): string {
  let common = first;
  while (!directories.every((directory) => `${directory}/`.startsWith(common === '/' ? '/' : `${common}/`))) {
    common = path.dirname(common);
  }
  return common;
}

function importProblems({ file, imports }: ProgramFile, name: string): string[] {
  return imports.flatMap(({ specifier, target }) => {
    if (!/^\.\.?\//.test(specifier)) {
      return [
        `${name} imports ${specifier}; use a relative path, such as ./model.ts: only relative imports are uploaded`,
      ];
    }
    if (target === undefined) {
      return [`${name} imports ${specifier}, which does not exist; write the file name with its extension`];
    }
    const written = path.resolve(path.dirname(file), specifier);
    if (target.startsWith(written)) return [];
    return [
      `${name} imports ${specifier}, which is a link to ${target}; import that file directly, or replace the link with the file`,
    ];
  });
}

function sizeProblem(files: readonly ProgramFile[], bytes: number, shown: (file: string) => string): string {
  const [largest] = [...files].sort((a, b) => b.text.length - a.text.length);
  const mib = (size: number) => `${(size / 2 ** 20).toFixed(1)} MiB`;
  const detail = largest === undefined ? '' : `; the largest is ${shown(largest.file)} (${mib(largest.text.length)})`;
  return `the program's files have ${mib(bytes)}, and a ConfigMap holds 1 MiB${detail}. Put data on a volume, or the program into an image`;
}

/** A ConfigMap key for each path. Keys may contain only letters, digits, dashes, underscores and dots. */
function keysOf(names: readonly string[]): Map<string, string> {
  const keys = new Map<string, string>();
  const used = new Set<string>();
  for (const name of names) {
    let key = name.replace(/[^-.\w]/g, '_').replace(/^\.\./, '__');
    while (used.has(key)) key += '_';
    used.add(key);
    keys.set(name, key);
  }
  return keys;
}
