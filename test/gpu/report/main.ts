/** `npm run gpu-report`: runs the GPU tests and benchmarks in order of value, and writes the results to one file. */
import { execFileSync, spawnSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import { existsSync } from 'node:fs';
import path from 'node:path';
import { env } from 'node:process';
import { Command, InvalidArgumentError } from '@commander-js/extra-typings';
import { version } from '@hayate/crds/version.ts';
import { installProblem } from '../../../worker/engine/testing/native-setup.ts';
import { visibleGpus } from '../../../worker/inspect/gpus.ts';
import { thisMachine } from '../../bench/document.ts';
import { filesOf, tiers } from '../../tools/tiers/tiers.ts';
import { items } from './items.ts';
import {
  continued,
  fileOf,
  isEvidence,
  type Report,
  readReport,
  resultsDirectory,
  root,
  writeReport,
} from './report.ts';
import { runTasks } from './run.ts';
import { taskOf } from './tasks.ts';

const names = items.map(({ name }) => name);

function positive(text: string): number {
  if (Number(text) > 0 && Number(text) <= 10_000) return Number(text);
  throw new InvalidArgumentError('Expected a positive number.');
}

function itemsNamed(text: string) {
  return text.split(',').map((name) => {
    if (!names.includes(name)) throw new InvalidArgumentError(`Expected some of ${names.join(', ')}.`);
    return items[names.indexOf(name)]!;
  });
}

const command = new Command('npm run gpu-report --')
  .description('Runs the GPU tests and benchmarks. Run it again to continue where it stopped.')
  .option('--minutes <n>', 'stop after this time (default: when all items have run)', positive)
  .option('--only <items>', `comma-separated, of ${names.join(', ')}`, itemsNamed)
  .option('--jobs <n>', 'tests to run at once, which can fail those that measure time', positive, 1)
  .option('--python <path>', 'an interpreter with torch, transformers and peft', env['HAYATE_TEST_PYTHON'] ?? 'python3')
  .option('--dry-run', 'run small versions on CPUs', false)
  .parse();
const { minutes, only = items, jobs, python, dryRun: isDryRun } = command.opts();
const deadline = minutes === undefined ? [] : [AbortSignal.timeout(Math.ceil(60_000 * minutes))];
process.chdir(root);

const gpus = isDryRun ? [] : (await visibleGpus(env)).map(({ gpu }) => gpu);
if (!isDryRun && gpus.length === 0) command.error('no NVIDIA GPU was found; see npx hayate doctor, or add --dry-run');
// Loading the plugin changes the environment.
const inherited = { ...env };
const problem = installProblem(env, isDryRun ? 'cpu' : 'gpu');
if (problem !== undefined) command.error(problem);

const git = (...args: string[]) => execFileSync('git', args, { encoding: 'utf8', maxBuffer: Infinity }).trim();
const commit = git('rev-parse', 'HEAD');
const diffOf = () => git('diff', commit, '--', `:!${resultsDirectory}`);
const diff = diffOf();
const fresh: Report = {
  commit,
  version,
  hasUncommittedChanges: git('status', '--porcelain', '--', `:!${resultsDirectory}`) !== '',
  ...(diff !== '' && { diffHash: createHash('sha256').update(diff).digest('hex') }),
  isDryRun,
  startedAt: new Date().toISOString(),
  gpus: gpus.map(({ name, driver, memoryMiB, computeCapability }) => ({ name, driver, memoryMiB, computeCapability })),
  host: { ...thisMachine() },
  python: pythonModules(),
  items: {},
};
const file = fileOf(fresh);
const report = continued(existsSync(file) ? readReport(file) : undefined, fresh);
const logDirectory = path.resolve('.hayate/gpu-report', path.basename(file, '.json'));
console.log(`${report === fresh ? 'writing' : 'continuing'} ${file}, with logs in ${path.relative('.', logDirectory)}`);
if (report.hasUncommittedChanges) console.log('this checkout has uncommitted changes, so its results do not count');
writeReport(file, report);

const interrupt = new AbortController();
// Ctrl-C can arrive twice, from the terminal and from npm. The second must not end the cleanup.
for (const name of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(name, () => interrupt.abort());
const host = { gpus, python, modules: report.python, testFiles: filesOf(tiers.gpu), env: inherited };
const signal = AbortSignal.any([interrupt.signal, ...deadline]);
const tasks = only.map((item) => taskOf(item, host));
function isCurrent(): boolean {
  if (diffOf() === diff) return true;
  console.error(
    'the code has changed during the run, so the current item is not recorded; undo the change to continue',
  );
  interrupt.abort();
  return false;
}
await runTasks(tasks, report, { file: path.resolve(file), logDirectory, jobs, signal, isCurrent, log: console.log });

const byStatus = Map.groupBy(names, (name) => report.items[name]?.status ?? 'not run');
console.log(`\n${[...byStatus].map(([status, all]) => `${status}: ${all.join(', ')}`).join('\n')}`);
if (only.some(({ name }) => !(name in report.items))) console.log('Run this command again to continue.');
const hasFailed = byStatus.has('failed') || byStatus.has('timed out');
if (hasFailed) console.log(`To run an item again, remove it from ${file}.`);
if (isEvidence(report)) console.log(`Please send ${file} in a pull request, after npm run generate.`);
process.exitCode = hasFailed ? 1 : 0;

function pythonModules(): Record<string, string> {
  const script = `import importlib.metadata as m
for each in m.distributions(): print(each.name, each.version)`;
  const { stdout } = spawnSync(python, ['-c', script], { encoding: 'utf8' });
  const found = (stdout ?? '').matchAll(/^(torch|transformers|peft|unsloth) (.*)/gm);
  return Object.fromEntries([...found].map(([, name, version]) => [name, version]));
}
