import { lstatSync, readdirSync, readlinkSync, statSync } from 'node:fs';
import { basename, join } from 'node:path';
import { runDirectory } from '@hayate/local/kubelet/pod-process.ts';
import { stepOf } from '@hayate/worker/inspect/model.ts';

import { CommandProblem } from '../problem.ts';

/** Of a step, the one that did best on validation samples, or the newest. */
export type WantedCheckpoint = number | 'best' | undefined;

/** A checkpoint, and the job's name for people. */
export interface FoundCheckpoint {
  job: string;
  file: string;
}

/**
 * Finds the newest checkpoint of each job of a run, or the `wanted` one. `place` is a run (a folder of `hayate run` or `hayate up`), a
 * folder of checkpoints, or a checkpoint.
 * @throws CommandProblem if there is none
 */
export function findCheckpoints(place: string, wanted: WantedCheckpoint): FoundCheckpoint[] {
  const there = statSync(place, { throwIfNoEntry: false });
  if (there === undefined) throw new CommandProblem('BadInput', `there is no file or folder ${place}`);
  if (there.isFile()) return [{ job: basename(place, '.safetensors'), file: place }];
  const { work, volume } = runDirectory(place);
  const jobs = namesIn(work).flatMap((namespace) =>
    namesIn(join(work, namespace)).flatMap((job) => {
      const uid = targetOf(join(work, namespace, job));
      return uid === undefined ? [] : [{ job, checkpoints: checkpointsBelow(volume, uid) }];
    }),
  );
  const all = jobs.length > 0 ? jobs : [{ job: basename(place), checkpoints: checkpointsBelow(place) }];
  const found = all.flatMap(({ job, checkpoints }) => {
    const matching = checkpoints.filter(({ step }) => isWanted(step, wanted));
    const newest = matching.toSorted((a, b) => Number(b.step) - Number(a.step) || b.writtenMs - a.writtenMs)[0];
    return newest === undefined ? [] : [{ job, file: newest.file }];
  });
  if (found.length > 0) return found;
  if (wanted === 'best') throw new CommandProblem('BadInput', `${place} has ${noBest}`);
  const steps = all
    .flatMap(({ checkpoints }) => checkpoints.flatMap(({ step }) => (step === 'best' ? [] : [step])))
    .toSorted((a, b) => a - b);
  const which =
    wanted === undefined || steps.length === 0 ? 'no checkpoint' : `none of step ${wanted}, but of ${steps.join(', ')}`;
  throw new CommandProblem('BadInput', `${place} has ${which}; name a run, a folder of checkpoints, or one of them`);
}

export const noBest =
  'no best model: programs keep one that have validation with everySteps or everyEpochs; leave --best out for the newest';

type CheckpointStep = Exclude<WantedCheckpoint, undefined>;

export function isWanted(step: CheckpointStep, wanted: WantedCheckpoint): boolean {
  return wanted === undefined ? step !== 'best' : step === wanted;
}

/** The newest run below `directory` (of run, start or up) that trained a job of this name; undefined if there is none. */
export function newestRunOf(job: string, directory: string): string | undefined {
  const runs = [directory, ...namesIn(join(directory, 'runs')).map((name) => join(directory, 'runs', name))];
  const found = runs.flatMap((run) => {
    const { work } = runDirectory(run);
    const links = namesIn(work).map((namespace) => lstatSync(join(work, namespace, job), { throwIfNoEntry: false }));
    return links.flatMap((link) => (link === undefined ? [] : [{ run, madeMs: link.mtimeMs }]));
  });
  return found.toSorted((a, b) => b.madeMs - a.madeMs)[0]?.run;
}

interface Checkpoint {
  step: CheckpointStep;
  file: string;
  writtenMs: number;
}

/** Checkpoints below a folder; with `uid` those of that job. */
function checkpointsBelow(folder: string, uid?: string): Checkpoint[] {
  return readdirSync(folder, { recursive: true, encoding: 'utf8' }).flatMap((name) => {
    const step = stepOf(name);
    if (step === undefined || (uid !== undefined && !name.split('/').includes(uid))) return [];
    const file = join(folder, name);
    return [{ step, file, writtenMs: statSync(file).mtimeMs }];
  });
}

function namesIn(folder: string): string[] {
  try {
    return readdirSync(folder).filter((name) => !name.startsWith('.'));
  } catch {
    return [];
  }
}

/** The name of what a link leads to. */
function targetOf(link: string): string | undefined {
  try {
    return basename(readlinkSync(link));
  } catch {
    return undefined;
  }
}
