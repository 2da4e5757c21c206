import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { parseDocument } from 'yaml';
import { CommandError } from './command-error.ts';
import { shellQuote } from './format.ts';
import type { Terminal } from './output.ts';

const root = path.resolve(import.meta.dirname, '../..');

/** The new project's tsconfig.json options. They serve only type checking, since Node runs TypeScript directly. */
const compilerOptions = {
  target: 'es2024',
  lib: ['esnext'],
  module: 'preserve',
  types: ['node'],
  strict: true,
  noEmit: true,
  allowImportingTsExtensions: true,
  erasableSyntaxOnly: true,
  verbatimModuleSyntax: true,
  skipLibCheck: true,
};

/** Creates a project from the custom-program example. @throws CommandError instead of overwriting a file */
export function init(project: string, terminal: Pick<Terminal, 'write' | 'cwd'>): number {
  const directory = path.resolve(terminal.cwd, project);
  const exists = (file: string) => existsSync(path.join(directory, file));
  const conflict = ['program.ts', 'job.yaml'].find(exists);
  if (conflict !== undefined)
    throw new CommandError('BadInput', `${path.join(project, conflict)} already exists; name another directory`);

  const example = (extension: string) =>
    readFileSync(path.join(root, `deploy/examples/custom-program.${extension}`), 'utf8');
  // kubectl reads names such as `no` and `on` as booleans, as YAML 1.1 does, so they need quotes.
  const manifest = parseDocument(example('yaml'), { compat: 'yaml-1.1' });
  manifest.setIn(['metadata', 'name'], jobName(path.basename(directory)));
  manifest.setIn(['spec', 'training', 'program', 'module'], './program.ts');
  manifest.deleteIn(['spec', 'checkpoint']); // leaves the location to the cluster's job defaults
  const schema = path.relative(directory, path.join(root, 'crds/trainingjob.schema.json'));
  const files = {
    'program.ts': example('ts'),
    'job.yaml': `# yaml-language-server: $schema=${schema}\n${manifest.toString({ collectionStyle: 'block' })}`,
    'tsconfig.json': `${JSON.stringify({ compilerOptions }, null, 2)}\n`,
    '.gitignore': 'node_modules/\n.hayate/\n',
  };
  mkdirSync(directory, { recursive: true });
  for (const [file, text] of Object.entries(files)) {
    const isKept = exists(file);
    if (!isKept) writeFileSync(path.join(directory, file), text);
    terminal.write(`${isKept ? 'kept   ' : 'created'} ${path.join(project, file)}\n`);
  }
  terminal.write(`\nTo train the model:\n  npx hayate run ${shellQuote(path.join(project, 'job.yaml'))}\n`);
  return 0;
}

/**
 * Derives a job name from a directory name. The job name is an RFC 1035 label. It is kept short, because pod names
 * consist of the job name and a suffix.
 */
function jobName(directory: string): string {
  const words = directory
    .toLowerCase()
    .replace(/^[^a-z]+/, '')
    .slice(0, 40)
    .match(/[a-z0-9]+/g);
  return words?.join('-') ?? 'training';
}
