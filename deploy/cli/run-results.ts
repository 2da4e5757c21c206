import { existsSync, readFileSync, realpathSync } from 'node:fs';
import { join } from 'node:path';
import { listOptional, parseOptional, readOptional } from '@hayate/crds/optional-input.ts';
import { type FinalReport, terminationMessage } from '@hayate/crds/worker-report.ts';
import { lastLines } from '@hayate/local/kubelet/logs/read-log.ts';
import { runDirectory, workDirectory } from '@hayate/local/kubelet/pod-process.ts';
import { collectReports, type FinalReports, readFinalReport } from './final-reports.ts';

/** Reads the final reports from a job's working directory. */
export function readReports(directory: string, jobUid: string): FinalReports {
  const path = join(workDirectory(runDirectory(directory), jobUid), 'reports');
  const files = listOptional(path)
    .filter((name) => name.endsWith('.json'))
    .map((name) => join(path, name));
  const readings = files.map((file) => readFinalReport(file, () => JSON.parse(readFileSync(file, 'utf8'))));
  const { ranks, unreadable } = collectReports(readings);
  return { ranks: ranks.map(withRealPaths), unreadable };
}

/** The step of a job's last checkpoint, according to the termination messages of its rank 0. */
export function readSavedStep(directory: string, jobUid: string): number | undefined {
  const { pods } = runDirectory(directory);
  const steps = listOptional(pods).flatMap((pod) => {
    const { report } = terminationMessage.safeParse(jsonOf(join(pods, pod, 'termination-log'))).data ?? {};
    return report?.job.uid === jobUid ? (report.checkpoint?.step ?? []) : [];
  });
  return steps.length === 0 ? undefined : Math.max(...steps);
}

/** Resolves symlinks in the report's paths, because a later job of the same name would point them at its own files. */
function withRealPaths(report: FinalReport): FinalReport {
  const resolved = { ...report };
  for (const field of ['model', 'privatePage', 'rowResults'] as const) {
    const path = report[field];
    if (path !== undefined && existsSync(path)) resolved[field] = realpathSync(path);
  }
  return resolved;
}

const shownCharacters = 400;

export function readLogTail(
  directory: string,
  namespace: string,
  pod: string,
  lines: number,
): { path: string; lines: string[] } | undefined {
  const { logs } = runDirectory(directory);
  const file = listOptional(logs).find((name) => name.startsWith(`${namespace}_${pod}_`) && name.endsWith('.log'));
  if (file === undefined) return undefined;
  const path = join(logs, file);
  return { path, lines: lastLines(path, lines, shownCharacters) };
}

const jsonOf = (path: string) => parseOptional(readOptional(path));
