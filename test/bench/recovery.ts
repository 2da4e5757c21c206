import { spawnSync } from 'node:child_process';
import { mkdirSync, writeFileSync } from 'node:fs';
import { loadavg } from 'node:os';
import path from 'node:path';
import { parseArgs } from 'node:util';
import type { Site } from '../cluster/nodes/site.ts';
import type { Outcome, Scenario } from '../cluster/nodes/trial.ts';

const options = {
  only: { type: 'string' },
  concurrency: { type: 'string', default: '3' },
  soak: { type: 'string' },
  minutes: { type: 'string', default: '20' },
  output: { type: 'string', default: '.hayate/recovery' },
  json: { type: 'boolean' },
} as const;

type Report = (outcome: Outcome, figures: object) => void;

/**
 * Times the recovery from each kind of fault on real nodes, or the goodput of the soak test. It fails if a job's
 * result is wrong, and writes each job's history to `--output`.
 * `npm run bench -- recovery [--only NAME,...] [--concurrency N] [--soak SEED,... [--minutes N]] [--json]`
 */
export async function run(args: string[]): Promise<void> {
  const { values } = parseArgs({ args, options });
  if (process.env['HAYATE_TEST_NODE'] === undefined) return runInNewCluster(args);

  // These modules connect to the cluster when they are loaded.
  const { client, install } = await import('../cluster/kubernetes.ts');
  const { openSite } = await import('../cluster/nodes/site.ts');
  await install('--create-namespace');
  await using site = await openSite();
  mkdirSync(values.output, { recursive: true });
  const rows: object[] = [];
  const report: Report = ({ name, error, history }, figures) => {
    const file = path.join(values.output, `${name}.log`);
    writeFileSync(file, [...history, error ?? 'passed', ''].join('\n'));
    console.error(error === undefined ? `${name} passed` : `${name} failed; see ${file}\n${error}`);
    if (error !== undefined) process.exitCode = 1;
    rows.push({ name, passed: error === undefined, ...figures, loadAverage: Math.round(loadavg()[1]!) });
  };
  if (values.soak === undefined) await measureFaults(site, values.only?.split(','), Number(values.concurrency), report);
  else await measureSoak(site, values.soak.split(',').map(Number), Number(values.minutes), report);
  if (values.json) console.log(JSON.stringify(rows));
  else console.table(rows);
  await site[Symbol.asyncDispose]();
  await client.close();
}

function runInNewCluster(args: string[]): void {
  const bench = [process.execPath, path.join(import.meta.dirname, 'main.ts'), 'recovery', ...args];
  const cluster = [path.join(import.meta.dirname, '../cluster/main.ts'), '--', ...bench];
  process.exitCode = spawnSync(process.execPath, cluster, { stdio: 'inherit' }).status ?? 1;
}

async function measureFaults(site: Site, only: string[] | undefined, concurrency: number, report: Report) {
  const { runScenarios } = await import('../cluster/nodes/trial.ts');
  const { scenarios } = await import('../cluster/nodes/scenarios.ts');
  const { stalls } = await import('../cluster/nodes/stalls.ts');
  const { storage } = await import('../cluster/nodes/storage.ts');
  const { tenants } = await import('../cluster/nodes/tenants.ts');
  const all: Record<string, Scenario> = { ...storage, ...stalls, ...tenants, ...scenarios };
  const unknown = only?.find((name) => !(name in all));
  if (unknown !== undefined) throw new RangeError(`unknown scenario ${unknown}: ${Object.keys(all).join(', ')}`);
  const chosen = Object.entries(all).filter(([name]) => only?.includes(name) ?? true);
  await runScenarios(site, Object.fromEntries(chosen), concurrency, (outcome) => {
    const { title, goalSeconds } = all[outcome.name]!;
    const { recovery } = outcome;
    const times = recovery && {
      seconds: Math.round(recovery.seconds),
      startSeconds: Math.round(recovery.startSeconds),
      withoutStartSeconds: Math.round(recovery.seconds - recovery.startSeconds),
    };
    report(outcome, { title, ...times, ...(goalSeconds && { goalSeconds }) });
  });
}

async function measureSoak(site: Site, seeds: number[], minutes: number, report: Report) {
  const { runSoakReference, soak } = await import('../cluster/nodes/soak.ts');
  const reference = await runSoakReference(site, minutes);
  console.error(`undisturbed: loss ${reference.progress?.loss}, weights ${reference.progress?.weightsDigest}`);
  // One seed at a time: the restarts of three saturate two cores, and no job then trains between its faults.
  for (const seed of seeds) {
    for (const outcome of await soak(site, seed, minutes, reference)) {
      const { faults, attempts, goodput, stepsAtFaults, secondsByState, backoffSeconds, loss, weightsDigest } = outcome;
      const progress = {
        goodput: Number(goodput.toFixed(2)),
        stepsAtFaults: stepsAtFaults.join(' '),
        ...secondsByState,
        backoffSeconds: Math.round(backoffSeconds),
      };
      report(outcome, { faults, attempts, ...progress, loss, weightsDigest });
    }
  }
}
