import { readFileSync, statSync } from 'node:fs';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { workerReport } from '@hayate/crds/worker-report.ts';
import { complete, outputs } from '../../e2e/outcomes.ts';
import type { WorkerGroupOptions, WorkerProcess, WorkerRig } from '../../e2e/worker-group.ts';

/** Runs the first attempt of a job until it has written some checkpoints, and then kills all ranks. */
export async function trainAndKill(rig: WorkerRig, job: WorkerGroupOptions, checkpoints: number) {
  const startedMs = performance.now();
  const workers = rig.start({ ...job, steps: 1_000_000 });
  const first = workers[0] as WorkerProcess;
  try {
    await first.waitForOutput(/from step 0 to/);
    while (workerReport.parse(JSON.parse((await first.get('/status')).text)).step === 0) await sleep(50);
    const firstStepSeconds = (performance.now() - startedMs) / 1000;
    await first.waitForOutput(new RegExp(`(wrote \\S*step-[^]*?){${checkpoints}}`));
    const peakResidentBytes = Math.max(...workers.map(peakResidentOf));
    const pauseSeconds = [...first.output.matchAll(/checkpoint of step \d+ took (\S+) s/g)].map(([, seconds]) =>
      Number(seconds),
    );
    return { firstStepSeconds, peakResidentBytes, pauseSeconds, log: outputs(workers) };
  } catch (cause) {
    throw new Error(`the first attempt failed:\n${outputs(workers)}`, { cause });
  } finally {
    for (const worker of workers) worker.signal('SIGKILL');
    await Promise.all(workers.map(({ ended }) => ended));
  }
}

/** Resumes from the last checkpoint for one more step, a final checkpoint and the export. */
export async function resume(rig: WorkerRig, job: WorkerGroupOptions) {
  const checkpoint = path.join(rig.directory, 'checkpoints', rig.checkpoints().at(-1) ?? '');
  const stateBytes = statSync(checkpoint).size;
  const fromStep = Number(/step-(\d+)/.exec(checkpoint)?.[1]);
  const completed = await complete(rig, { ...job, attempt: 2, steps: fromStep + 1 });
  const peakResidentBytes = Math.max(...completed.reports.map(({ memory }) => memory.host!.peakBytes));
  return { ...completed, fromStep, stateBytes, peakResidentBytes, memory: completed.reports[0]!.memory };
}

function peakResidentOf({ pid }: WorkerProcess): number {
  const status = readFileSync(`/proc/${pid}/status`, 'utf8');
  // gVisor reports only the current value.
  return 1024 * Number(/Vm(?:HWM|RSS):\s+(\d+)/.exec(status)?.[1]);
}
