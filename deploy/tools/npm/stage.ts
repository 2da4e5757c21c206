import { execFileSync } from 'node:child_process';
import { cpSync, globSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { resolveAsNode } from '../../../worker/program/resolution.ts';
import { loadedFiles } from './module-graph.ts';
import { describePackage, type PackageJson } from './package-json.ts';
import { forPackage } from './sources.ts';

export const root = path.resolve(import.meta.dirname, '../../..');
const read = (file: string) => readFileSync(path.join(root, file), 'utf8');

const programApi = 'worker/api.ts';
/**
 * Files to copy unchanged. The addon's C++ sources are included, because Hayate looks up the prebuilt addon by the hash
 * of its sources.
 */
const copiedVerbatim = [
  'LICENSE',
  'crds/trainingjob.schema.json',
  'deploy/examples/custom-program.ts',
  'deploy/examples/custom-program.yaml',
  'deploy/examples/gpu/chat-8b.yaml',
  'deploy/examples/gpu/cluster-check.ts',
  'deploy/examples/gpu/cluster-check.yaml',
  'deploy/examples/hugging-face/chat-dpo.yaml',
  'deploy/examples/hugging-face/chat.yaml',
  'deploy/examples/hugging-face/chats.jsonl',
  'deploy/examples/hugging-face/commands.jsonl',
  'deploy/examples/hugging-face/preferences.jsonl',
  'deploy/examples/hugging-face/rewards.yaml',
  'deploy/examples/hugging-face/smollm2.yaml',
  'deploy/examples/hugging-face/tickets.jsonl',
  'deploy/examples/hugging-face/tickets.yaml',
  'deploy/checkpoint-volume.yaml',
  'worker/engine/xla/addon',
];
/** All pages for users. Help texts and error messages refer to some of these pages, which link to the others. */
const pages = globSync(['docs/{index,status,benchmarks}.md', 'docs/{tutorials,concepts,guides,reference}/*.md'], {
  cwd: root,
});

/**
 * Fills the empty folder `staged` with the package: the CLI and the worker as JavaScript, type declarations for the
 * program API, examples and docs. The prebuilt XLA addon is not included.
 */
export function stagePackage(staged: string): void {
  const description = JSON.parse(read('package.json')) as PackageJson;
  const entries = [...Object.values(description.bin), ...Object.values(description.exports)];
  const loaded = loadedFiles(root, entries, resolveAsNode).filter((file) => path.basename(file) !== 'package.json');
  const write = (file: string, text: string) => {
    mkdirSync(path.dirname(path.join(staged, file)), { recursive: true });
    writeFileSync(path.join(staged, file), text);
  };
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
  for (const each of [...loaded.filter((file) => !isCode(file)), ...copiedVerbatim])
    cpSync(path.join(root, each), path.join(staged, each), { recursive: true });
  for (const page of pages) write(page, withoutBrokenLinks(page));
  write('package.json', JSON.stringify(describePackage(description), null, 2));
  const notices = execFileSync(process.execPath, ['deploy/images/notices.ts'], { cwd: root, maxBuffer: 2 ** 26 });
  write('THIRD_PARTY_NOTICES.txt', notices.toString());
  write('README.md', read('deploy/tools/npm/README.md'));
}

/** Reads a page, and replaces each link to a file that is not a packaged page with the link's text. */
function withoutBrokenLinks(page: string): string {
  return read(page).replace(/!?\[([^[\]]+)\]\((?!https:|#)([^()]+)\)/g, (link, text: string, target: string) => {
    const file = path.join(path.dirname(page), target.split('#')[0]!);
    return pages.includes(file) ? link : text;
  });
}

/** Emits type declarations for the program API and for the modules that it imports. */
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
  // tsc emits a declaration file for every imported module. Delete the files that the API's types do not refer to.
  const used = new Set(files.map((file) => path.relative(root, file).replace(/\.ts$/, '.d.ts')));
  used.add('worker/layers/register.d.ts');
  for (const file of used) {
    const text = readFileSync(path.join(folder, file), 'utf8');
    for (const [, prefix, name] of text.matchAll(/(?:from |import ?\(?)['"](@hayate\/)?([^'"]+)\.ts['"]/g))
      used.add(path.join(prefix ? '' : path.dirname(file), `${name}.d.ts`));
  }
  for (const file of globSync('**/*.d.ts', { cwd: folder })) if (!used.has(file)) rmSync(path.join(folder, file));
}
