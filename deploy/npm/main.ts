import { execFileSync } from 'node:child_process';
import { cpSync, globSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { resolveAsNode } from '../../worker/program/resolution.ts';
import { loadedFiles } from '../bundle/module-graph.ts';
import { type Description, describePackage } from './description.ts';
import { forPackage } from './sources.ts';

/**
 * Entry of `npm run pack`: makes hayate-VERSION.tgz, for folders of people's own. It has the files that the command line, the workers and
 * training programs load, as JavaScript, and the types of training programs.
 */
const root = path.resolve(import.meta.dirname, '../..');
const read = (file: string) => readFileSync(path.join(root, file), 'utf8');
const descriptionOf = (folder: string) => JSON.parse(read(path.join(folder, 'package.json'))) as Description;

const programApi = 'worker/api.ts';
/** Has the version, which operator and workers compare. */
const versioned = 'crds/package.json';
/** For people to read and copy, and the C++ that `hayate native` compiles. */
const asTheyAre = [
  'LICENSE',
  'crds/examples/own-program.ts',
  'crds/examples/own-program.yaml',
  'worker/engine/native/addon',
];
/** Those that the command's help and errors name, too. */
const guides = ['docs/programs.md', 'docs/jobs.md', 'docs/images.md', 'docs/install.md'];
const workspaces = ['crds', 'operator', 'worker', 'deploy/local', 'deploy/cli'];

function main(into: string): void {
  const loaded = loadedFiles(root, ['deploy/cli/hayate.js', programApi], resolveAsNode).filter(
    (file) => !file.includes('node_modules/') && (file === versioned || path.basename(file) !== 'package.json'),
  );
  const staged = mkdtempSync(path.join(tmpdir(), 'hayate-package-'));
  const write = (file: string, text: string) => {
    mkdirSync(path.dirname(path.join(staged, file)), { recursive: true });
    writeFileSync(path.join(staged, file), text);
  };
  try {
    declareTypes(staged);
    const sources = new Set(loaded);
    for (const file of globSync('**/*.d.ts', { cwd: staged })) {
      write(file, forPackage(file, readFileSync(path.join(staged, file), 'utf8'), sources).text);
    }
    const isCode = (file: string) => /\.[jt]s$/.test(file);
    for (const file of loaded.filter(isCode)) {
      const packed = forPackage(file, read(file), sources);
      write(packed.file, packed.text);
    }
    for (const each of [...loaded.filter((file) => !isCode(file)), ...asTheyAre])
      cpSync(path.join(root, each), path.join(staged, each), { recursive: true });
    for (const guide of guides) write(guide, withoutLinks(read(guide)));
    write('package.json', JSON.stringify(describePackage(descriptionOf('.'), workspaces.map(descriptionOf)), null, 2));
    write('README.md', read('deploy/npm/README.md'));
    execFileSync('npm', ['pack', '--pack-destination', into], { cwd: staged, stdio: ['ignore', 'inherit', 'pipe'] });
  } finally {
    rmSync(staged, { recursive: true });
  }
}

/** A guide without the table of programs in the repository, and without links to other files there. */
function withoutLinks(text: string): string {
  return text.replace(/^## The public examples$.*/ms, '').replace(/\[([^\]]+)\]\((?!https:)[^)]+\)/g, '$1');
}

/** Writes the declarations of what a training program imports, and of all that these mention. */
function declareTypes(folder: string): void {
  const options = {
    noEmit: false,
    declaration: true,
    emitDeclarationOnly: true,
    rootDir: root,
    outDir: folder,
    typeRoots: [path.join(root, 'node_modules/@types')],
  };
  const project = path.join(folder, 'tsconfig.json');
  const files = [path.join(root, programApi)];
  writeFileSync(
    project,
    JSON.stringify({ extends: path.join(root, 'tsconfig.json'), compilerOptions: options, files, include: [] }),
  );
  execFileSync(path.join(root, 'node_modules/.bin/tsc'), ['-p', project], { stdio: 'inherit' });
  rmSync(project);
}

main(path.resolve(process.argv[2] ?? root));
