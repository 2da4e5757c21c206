import { readdirSync, readFileSync } from 'node:fs';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { workerReport } from '@hayate/crds/worker-config.ts';
import { controlAddress, nextHostPorts, type WorkerProcess, WorkerRig } from '../e2e/worker-group.ts';

const warmUpSteps = 100;
const sum = (values: readonly number[]) => values.reduce((a, b) => a + b, 0);

/**
 * `npm run bench -- cpu-time --baseline CHECKOUT [--pairs N] [--seconds S]` compares the CPU time per step of a
 * two-rank job with that of another checkout. Both jobs run at once, so other load affects them equally. Linux only.
 */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({
    args: argv,
    options: {
      baseline: { type: 'string' },
      pairs: { type: 'string', default: '6' },
      seconds: { type: 'string', default: '20' },
    },
  });
  if (values.baseline === undefined) throw new RangeError('--baseline must name another checkout of this repository');
  const baseline = (await import(path.resolve(values.baseline, 'test/e2e/worker-group.ts'))) as {
    WorkerRig: typeof WorkerRig;
  };
  const rows = [];
  for (let pair = 0; pair < Number(values.pairs); pair++) {
    const [before, after] = await measure([new baseline.WorkerRig(), new WorkerRig()], Number(values.seconds));
    console.error(`pair ${pair + 1}: ${JSON.stringify({ before, after })}`);
    rows.push({
      'baseline ms': before!.totalMs,
      'current ms': after!.totalMs,
      'change %': (100 * (after!.totalMs - before!.totalMs)) / before!.totalMs,
      // Heartbeats, and therefore TLS, cost time per second rather than per step.
      'added on main threads, ms/s': after!.mainMsPerSecond - before!.mainMsPerSecond,
    });
  }
  for (const name of Object.keys(rows[0] ?? {})) {
    const samples = rows.map((row: Record<string, number>) => row[name]!);
    const mean = sum(samples) / samples.length;
    const error = Math.sqrt(sum(samples.map((x) => (x - mean) ** 2)) / (samples.length - 1) / samples.length);
    console.log(`${name}: ${mean.toFixed(2)} ± ${error.toFixed(2)} (${samples.map((x) => x.toFixed(2)).join(' ')})`);
  }
}

/** CPU time per step of each rig's job, summed over its ranks. */
async function measure(rigs: readonly WorkerRig[], seconds: number) {
  const setting = { worldSize: 2, steps: 1e7, everySteps: 1e7, globalBatchSize: 2048, startupSeconds: 300 };
  try {
    // Both checkouts reserve the same ports, so the ports come from this one.
    const jobs = rigs.map((rig) => {
      const ports = [nextHostPorts(), nextHostPorts()];
      const config = { ...rig.config(setting), peers: ports.map(controlAddress) };
      return ports.map((own, rank) => rig.startOne(config, rank, own, { HAYATE_ENGINE: 'wasm' }));
    });
    await Promise.all(jobs.flat().map((worker) => worker.waitForOutput(/training \d+ parameters/)));
    const sampleAll = () => Promise.all(jobs.map(sample));
    while ((await sampleAll()).some(({ step }) => step < warmUpSteps)) await sleep(1000);
    const starts = await sampleAll();
    await sleep(seconds * 1000);
    return (await sampleAll()).map((end, index) => {
      const start = starts[index]!;
      const steps = end.step - start.step;
      return {
        totalMs: (end.totalMs - start.totalMs) / steps,
        mainMsPerSecond: (end.mainMs - start.mainMs) / seconds,
        steps,
      };
    });
  } finally {
    await Promise.all(rigs.map((rig) => rig.close()));
  }
}

async function sample(workers: readonly WorkerProcess[]) {
  const { step } = workerReport.parse(JSON.parse((await workers[0]!.get('/status')).text));
  const threadMs = (pid: number, thread: number | string) =>
    Number.parseFloat(readFileSync(`/proc/${pid}/task/${thread}/schedstat`, 'utf8')) / 1e6;
  return {
    step,
    totalMs: sum(workers.flatMap(({ pid }) => readdirSync(`/proc/${pid}/task`).map((thread) => threadMs(pid, thread)))),
    mainMs: sum(workers.map(({ pid }) => threadMs(pid, pid))),
  };
}
