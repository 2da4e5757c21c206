import assert from 'node:assert/strict';
import path from 'node:path';
import type { FinalReport, ScheduleComparison } from '@hayate/crds/worker-report.ts';
import type { WorkerGroupOptions, WorkerProcess, WorkerRig } from './worker-group.ts';

/** A program in ./programs. */
export const programNamed = (name: string) => ({ module: path.resolve(import.meta.dirname, `programs/${name}.ts`) });

export const outputs = (workers: readonly WorkerProcess[]) => workers.map(({ output }) => output).join('\n');

/** Each worker's exit code and blamed rank. */
export async function exitsOf(workers: readonly WorkerProcess[]) {
  const all = await Promise.all(workers.map(({ ended }) => ended));
  return all.map(({ code, termination }) => [code, termination?.blamedRank]);
}

export interface Completed {
  workers: WorkerProcess[];
  reports: FinalReport[];
  digest: string;
}

/** Runs an attempt, and asserts that it succeeds with identical weights on all ranks. */
export async function complete(rig: WorkerRig, options: WorkerGroupOptions): Promise<Completed> {
  rig.clearReports();
  const workers = rig.start(options);
  assert.deepEqual(
    await exitsOf(workers),
    workers.map(() => [0, undefined]),
    outputs(workers),
  );
  const reports = rig.reports(rig.config(options).worldSize);
  const digest = reports[0]!.weightsDigest;
  for (const { weightsDigest } of reports) assert.equal(weightsDigest, digest);
  return { workers, reports, digest };
}

/** The fields of the last `--json` line that tests check. */
interface FinishedEvent {
  event: string;
  phase: string;
  accuracy: number;
  ranks: { rank: number; weightsDigest: string }[];
  engine: string;
  memory: {
    predictedPeakBytes: number;
    measuredPeakBytes: number;
    withRecyclingBytes: number;
    withoutRecyclingBytes: number;
  };
  communication: { schedule: ScheduleComparison };
}

/** Checks the `--json` output of an example, and returns the digest of its weights. */
export function assertExampleSucceeded(stdout: string): string {
  const events = stdout
    .trimEnd()
    .split('\n')
    .map((line) => JSON.parse(line) as FinishedEvent);
  const finished = events.at(-1);
  assert.ok(finished !== undefined);
  assert.equal(finished.event, 'finished');
  assert.equal(finished.phase, 'Succeeded');
  assert.ok(finished.accuracy >= 0.97, `accuracy ${finished.accuracy}`);
  assert.ok(finished.ranks.length > 1);
  assert.equal(new Set(finished.ranks.map((rank) => rank.weightsDigest)).size, 1);
  assert.equal(finished.memory.measuredPeakBytes, finished.memory.predictedPeakBytes);
  const { withRecyclingBytes, withoutRecyclingBytes, measuredPeakBytes } = finished.memory;
  // XLA compiles a small model as one segment, and reuses the memory within a segment with either setting.
  if (finished.engine === 'xla') assert.ok(0 < withRecyclingBytes && withRecyclingBytes <= withoutRecyclingBytes);
  else assert.ok(withRecyclingBytes === measuredPeakBytes && measuredPeakBytes < withoutRecyclingBytes);
  assert.ok(finished.communication.schedule.withoutOverlapSeconds > 0);
  return finished.ranks[0]!.weightsDigest;
}
