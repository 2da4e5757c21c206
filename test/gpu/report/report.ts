import { mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { z } from 'zod';

export const root = path.resolve(import.meta.dirname, '../../..');
/** The committed reports, from which the docs are generated. */
export const resultsDirectory = 'test/gpu/results';

const outcome = z.object({
  status: z.enum(['passed', 'partly skipped', 'failed', 'timed out', 'skipped']),
  seconds: z.number().optional(),
  /** Why it did not pass. */
  reason: z.string().optional(),
  /** By full title: `passed`, or the error. */
  tests: z.record(z.string(), z.string()).optional(),
  /** How often XLA has warned that its allocator gave up, which takes 10 s. Only some items show its warnings. */
  allocatorStalls: z.int().optional(),
  /** Other tests ran at the same time. */
  wasConcurrent: z.boolean().optional(),
  /** The arguments of `npm run bench`, and the `results` of its JSON document. */
  bench: z.string().optional(),
  figures: z.array(z.unknown()).optional(),
});
export type Outcome = z.output<typeof outcome>;

const report = z.object({
  commit: z.string().regex(/^[0-9a-f]{40}$/),
  /** The version in package.json at that commit. */
  version: z.string(),
  hasUncommittedChanges: z.boolean(),
  /** A hash of the uncommitted changes to tracked files. */
  diffHash: z.string().optional(),
  isDryRun: z.boolean(),
  startedAt: z.iso.datetime(),
  note: z.string().optional(),
  gpus: z.array(z.looseObject({ name: z.string(), memoryMiB: z.number() })),
  host: z.record(z.string(), z.unknown()),
  /** Versions of Python modules. */
  python: z.record(z.string(), z.string()),
  items: z.record(z.string(), outcome),
});
export type Report = z.output<typeof report>;

/** Only a run of committed code on a GPU is evidence. */
export const isEvidence = ({ hasUncommittedChanges, isDryRun, gpus }: Report) =>
  !hasUncommittedChanges && !isDryRun && gpus.length > 0;

/** For example `2 × H100 80GB HBM3`. */
export const hardwareOf = ({ gpus }: Report) =>
  `${gpus.length > 1 ? `${gpus.length} × ` : ''}${gpus[0]?.name.replace(/^NVIDIA /, '') ?? 'CPU'}`;

/** Relative to the root. A run continues the report that has its name, and git ignores those that are not evidence. */
export function fileOf(each: Report): string {
  const hardware = hardwareOf(each).toLowerCase().replace(' × ', 'x-').replace(/\W+/g, '-');
  const marks = `${each.hasUncommittedChanges ? '-uncommitted' : ''}${each.isDryRun ? '-dry-run' : ''}`;
  const directory = isEvidence(each) ? resultsDirectory : '.hayate/gpu-report';
  return `${directory}/${each.commit.slice(0, 8)}-${hardware}${marks}.json`;
}

export const readReport = (file: string): Report => report.parse(JSON.parse(readFileSync(file, 'utf8')));

/** The report that a run writes to: the saved one, unless its results are those of other uncommitted changes. */
export function continued(saved: Report | undefined, fresh: Report): Report {
  if (saved === undefined || saved.diffHash !== fresh.diffHash) return fresh;
  // Saved figures keep their versions if this run has no Python.
  return { ...saved, python: { ...saved.python, ...fresh.python } };
}

/** Replaces the file atomically. */
export function writeReport(file: string, each: Report): void {
  mkdirSync(path.dirname(file), { recursive: true });
  writeFileSync(`${file}.partial`, `${JSON.stringify(each, null, 2)}\n`);
  renameSync(`${file}.partial`, file);
}
