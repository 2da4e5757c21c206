/** The table with which a run of several jobs ends. */
import { isAbsolute } from 'node:path';
import { redactUrls } from '@hayate/crds/redact.ts';
import { type TrainingJob, trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { onlyEvaluates } from '@hayate/crds/worker-config.ts';
import { formatInteger, formatMetric } from '@hayate/worker/format.ts';
import { displayPath, table } from '../format.ts';
import type { Manifest } from '../manifest.ts';
import { didNotImprove, findResult, type JobResult } from './report.ts';

export interface ComparedJob {
  /** As in the manifest. On a cluster, the spec also names the job's own ConfigMap, which would always differ. */
  spec: TrainingJob['spec'];
  result: JobResult;
}

/** The stages of a pipeline differ in most settings, and their table must still fit on a screen. */
const maxSettingColumns = 5;
const maxValueLength = 32;

const parametersPrefix = 'training.parameters.';
/** A pod template may hold secrets, so the table says only that it differs. */
const podTemplate = 'workers.template';
const absent = '-';

/**
 * Pairs the manifest of each finished job with its result.
 * @param created the job that was created for each manifest, which has its final name and namespace
 */
export function withResults(
  manifests: readonly Manifest[],
  created: readonly TrainingJob[],
  results: readonly JobResult[],
): ComparedJob[] {
  return created.flatMap((job, at) => {
    const result = findResult(results, job);
    return result === undefined ? [] : [{ spec: manifests[at]!.object.spec, result }];
  });
}

/** Appends the table to the closing lines of a command, if there are several jobs. */
export function withComparison(lines: readonly string[], jobs: readonly ComparedJob[], cwd: string): string[] {
  if (jobs.length < 2) return [...lines];
  return [...lines, ...(lines.length === 0 ? [] : ['']), ...comparisonLines(jobs, cwd)];
}

/**
 * Compares jobs by the settings in which they differ, and by the metrics of their best validation. The rows keep their
 * order, since the metrics of jobs with other data or another loss allow no ranking.
 * @param cwd local paths are shown relative to this directory
 */
function comparisonLines(jobs: readonly ComparedJob[], cwd: string): string[] {
  const settings = jobs.map(({ spec }) => settingsOf(spec, cwd));
  const differing = differingFields(settings);
  const shown = differing.filter((field) => field !== podTemplate).slice(0, maxSettingColumns);
  const omitted = differing.filter((field) => !shown.includes(field));
  const validations = jobs.map(({ result }) => comparedValidation(result));
  const metrics = [...new Set(validations.flatMap((validation) => Object.keys(validation?.metrics ?? {})))];
  const columns = [
    ['job', ...jobNames(jobs)],
    ...shown.map((field) => [headingOf(field, shown), ...shortened(settings.map((each) => each.get(field)))]),
    ...(metrics.length === 0 ? [] : [['step', ...validations.map((each) => each && formatInteger(each.step))]]),
    ...metrics.map((name) => [name, ...validations.map((each) => metricText(name, each?.metrics[name]))]),
    ['', ...jobs.map(({ result }) => remarkOn(result))],
  ];
  const rows = Array.from({ length: jobs.length + 1 }, (_, at) => columns.map((column) => column[at] ?? absent));
  return [
    metrics.length === 0 || jobs.every(({ spec }) => onlyEvaluates(spec))
      ? 'The jobs'
      : 'The jobs, each at its best validation',
    ...table(rows),
    ...(omitted.length === 0 ? [] : [`  They also differ in ${omitted.join(', ')}.`]),
  ];
}

/** Returns the value of each field as text, with defaults applied. `dependsOn` only orders the jobs. */
function settingsOf(spec: TrainingJob['spec'], cwd: string): Map<string, string> {
  const { dependsOn: _, training, ...others } = trainingJobSpec.parse(spec);
  const { program, parameters, ...restOfTraining } = training;
  const textOf = (value: unknown) => {
    if (typeof value !== 'string') return JSON.stringify(value);
    return isAbsolute(value) ? displayPath(value, cwd) : JSON.stringify(value).slice(1, -1);
  };
  const flatten = (value: unknown, field: string): [string, string][] => {
    if (value === undefined) return [];
    const isMap = typeof value === 'object' && value !== null && !Array.isArray(value) && field !== podTemplate;
    const entries = isMap ? Object.entries(value) : [];
    if (entries.length === 0) return [[field, textOf(value)]];
    return entries.flatMap(([key, inner]) => flatten(inner, field === '' ? key : `${field}.${key}`));
  };
  return new Map(flatten({ training: { program, parameters, ...restOfTraining }, ...others }, ''));
}

/** The fields of `training` come first, because they change the result most. */
function differingFields(settings: readonly ReadonlyMap<string, string>[]): string[] {
  const fields = [...new Set(settings.flatMap((each) => [...each.keys()]))];
  const differs = (field: string) => new Set(settings.map((each) => each.get(field))).size > 1;
  // An empty map, such as `lora: {}`, needs no column if the fields that other jobs set in it have one.
  const isMapEverywhere = (field: string) =>
    settings.every((each) => each.get(field) === '{}' || [...each.keys()].some((key) => key.startsWith(`${field}.`)));
  const isOfTraining = (field: string) => Number(field.startsWith('training.'));
  return fields
    .filter((field) => differs(field) && !isMapEverywhere(field))
    .toSorted((a, b) => isOfTraining(b) - isOfTraining(a));
}

/** Drops `training.parameters.` or `training.`, unless two columns would then have the same heading. */
function headingOf(field: string, fields: readonly string[]): string {
  const short = (each: string) => each.replace(each.startsWith(parametersPrefix) ? parametersPrefix : 'training.', '');
  return fields.some((other) => other !== field && short(other) === short(field)) ? field : short(field);
}

/** Cuts long values down to the part where they begin to differ from each other. */
function shortened(values: readonly (string | undefined)[]): (string | undefined)[] {
  const texts = values.map((value) => value && redactUrls(value));
  const long = texts.filter((text): text is string => text !== undefined && text.length > maxValueLength);
  const [first = ''] = long;
  const firstDifference = first.split('').findIndex((character, at) => long.some((text) => text[at] !== character));
  return texts.map((text) => {
    if (text === undefined || text.length <= maxValueLength) return text;
    const wantedStart = firstDifference < 0 ? text.length : firstDifference - maxValueLength / 2;
    const start = Math.max(0, Math.min(wantedStart, text.length - maxValueLength));
    const end = start + maxValueLength;
    return `${start > 0 ? '…' : ''}${text.slice(start, end)}${end < text.length ? '…' : ''}`;
  });
}

function jobNames(jobs: readonly ComparedJob[]): string[] {
  const states = jobs.map(({ result }) => result.state);
  const hasOneNamespace = new Set(states.map(({ namespace }) => namespace)).size === 1;
  return states.map(({ name, namespace }) => (hasOneNamespace ? name : `${namespace}/${name}`));
}

/** If training did not help, the best validation measures the untrained model, so the last one stands in for it. */
function comparedValidation({ state, ranks: [first] }: JobResult) {
  if (state.phase !== 'Succeeded' || first === undefined) return undefined;
  return didNotImprove(first) ? first.validation : (first.best ?? first.validation);
}

function metricText(name: string, value: number | undefined): string | undefined {
  return value === undefined ? undefined : formatMetric(name, value);
}

function remarkOn({ state, ranks: [first] }: JobResult): string {
  if (state.phase !== 'Succeeded') return 'failed';
  if (first === undefined) return 'no report';
  if (didNotImprove(first)) return 'training did not help';
  return first.stoppedEarly === undefined ? '' : 'stopped early';
}
