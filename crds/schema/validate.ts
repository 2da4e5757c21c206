import { z } from 'zod';
import type { JobDefaults } from '../job-defaults.ts';
import { nearest } from '../nearest.ts';
import { isObject } from '../object-meta.ts';
import { podFields, templateShape } from '../pod-template.ts';
import { quotesAdvice } from '../program.ts';
import { exceededLimit } from '../size-limits.ts';
import { maxNameLength, rootRules, type TrainingJobSpec, trainingJob } from '../trainingjob.ts';
import { workers } from '../workers.ts';
import type { StructuralSchema } from './apiextensions.ts';
import { misleadingNulls, normalized } from './nulls.ts';
import { fieldSchema, objectMeta, pruneFields } from './prune.ts';
import { toStructural } from './structural.ts';

/** A validation error. `field` is a path such as `spec.workers.replicas`. `message` names the allowed values. */
interface Problem {
  field: string;
  message: string;
}

export type Validated = { ok: true; job: z.output<typeof trainingJob> } | { ok: false; problems: Problem[] };

/** At most this many problems of each kind are described. */
const maxProblems = 100;

const schema = trainingJobSchema();

function trainingJobSchema(): StructuralSchema {
  const root = toStructural(trainingJob.omit({ metadata: true }));
  const name: StructuralSchema = { type: 'string', maxLength: maxNameLength, minLength: 1 };
  const metadata = { ...objectMeta, required: ['name'], properties: { ...objectMeta.properties, name } };
  return { ...root, properties: { ...root.properties, metadata } };
}

/**
 * Validates a TrainingJob manifest and applies defaults, as the API server would. Reports all problems at once: unknown
 * fields, missing fields, wrong types, invalid values and cross-field violations. Beyond the API server's checks, it
 * checks the size of the spec, and the types of the pod template's fields that the operator reads. A null in a mapping
 * counts as an absent field, except for the {@link misleadingNulls}.
 */
export function validateTrainingJob(raw: unknown): Validated {
  if (!isObject(raw)) {
    return {
      ok: false,
      problems: [
        {
          field: '',
          message: `The manifest is ${show(raw)}; it must be an object with apiVersion, kind, metadata and spec.`,
        },
      ],
    };
  }
  const { spec } = raw as UncheckedJob;
  const excess = exceededLimit(spec, workerCountOf(spec));
  if (excess !== undefined) {
    const message = `spec ${excess}; move large values into a ConfigMap or a file.`;
    return { ok: false, problems: [{ field: 'spec', message }] };
  }
  const unknown: string[] = [];
  const known = normalized(pruneFields(schema, raw, '', unknown));
  const metadata = metadataFields.safeParse(known);
  const parsed = trainingJob.safeParse(known);
  const issues = [...(metadata.error?.issues ?? []), ...(parsed.error?.issues ?? [])];
  const problems = unknown.slice(0, maxProblems).map(unknownProblem);
  for (const issue of issues.slice(0, maxProblems)) {
    const problem = issueProblem(issue, known);
    if (!problems.some((p) => p.message === problem.message)) problems.push(problem);
  }
  for (const problem of templateProblems((known as UncheckedJob).spec?.workers?.template, 'spec.workers.template')) {
    if (!problems.some((p) => p.field === problem.field)) problems.push(problem);
  }
  problems.push(...misleadingNulls(spec?.training).slice(0, maxProblems));
  return parsed.success && problems.length === 0 ? { ok: true, job: parsed.data } : { ok: false, problems };
}

/** Checks that the defaults in a job's status can be merged with the job's valid spec. */
export function defaultsProblems(defaults: JobDefaults | undefined, spec: TrainingJobSpec): Problem[] {
  if (defaults === undefined) return [];
  const field = 'status.defaults';
  const excess = exceededLimit({ ...spec, defaults }, spec.workers.replicas);
  if (excess === undefined) return templateProblems(defaults.template, `${field}.template`);
  return [{ field, message: `the spec together with ${field} ${excess}.` }];
}

interface UncheckedJob {
  spec?: { workers?: { replicas?: unknown; template?: unknown }; training?: unknown };
}

function workerCountOf(spec: UncheckedJob['spec']): number {
  return workers.shape.replicas.safeParse(spec?.workers?.replicas).data ?? 1;
}

function templateProblems(template: unknown, root: string): Problem[] {
  const issues = templateShape.safeParse(template).error?.issues ?? [];
  return issues
    .slice(0, maxProblems)
    .map(({ path, message }) => valueProblem(pathText([root, ...path]), valueAt(template, path), message));
}

const texts = z.record(z.string(), z.string().nullable()).nullish();

/** The metadata fields that users set. The API server owns the rest. */
const metadataFields = z.object({
  metadata: z.object({
    namespace: z.string().nullish(),
    labels: texts,
    annotations: texts,
    finalizers: z.array(z.string()).nullish(),
  }),
});

type Issue = z.core.$ZodIssue;

function issueProblem(issue: Issue, raw: unknown): Problem {
  const field = pathText(issue.path);
  if (issue.code === 'custom') return { field, message: `${field}: ${issue.message}.` };
  if (field === 'metadata.name' && issue.code === 'invalid_format')
    return { field, message: `${rootRules[1]?.message}.` };
  return valueProblem(field, valueAt(raw, issue.path), allowed(schemaAt(issue.path)));
}

function valueProblem(field: string, value: unknown, expected: string): Problem {
  const needsQuotes = typeof value === 'boolean' && /^a (non-empty )?string/.test(expected);
  const advice = needsQuotes ? `; ${quotesAdvice}` : '';
  const found = value === undefined ? 'missing' : show(value);
  return { field, message: `${field} is ${found}; it must be ${expected}${advice}.` };
}

function valueAt(root: unknown, path: readonly PropertyKey[]): unknown {
  return path.reduce<unknown>(
    (v, key) => (Object.hasOwn(Object(v), key) ? (v as Record<PropertyKey, unknown>)[key] : undefined),
    root,
  );
}

function unknownProblem(field: string): Problem {
  const dot = field.lastIndexOf('.');
  const parent = field.slice(0, Math.max(0, dot));
  const name = field.slice(dot + 1);
  const home = parent === 'spec.workers.template' ? homeInTemplate(name) : undefined;
  if (home !== undefined) return { field, message: `${field} is not a known field; indent it under ${home}.` };
  const siblings = Object.keys(schemaAt(parent.split(/[.[\]]+/).filter((p) => p !== ''))?.properties ?? {});
  const near = nearest(name, siblings);
  const where = parent === '' ? 'a TrainingJob' : parent;
  const hint = near === undefined ? `the fields of ${where} are ${siblings.join(', ')}` : `did you mean ${near}?`;
  return { field, message: `${field} is not a known field; ${hint}${near === undefined ? '.' : ''}` };
}

/** The part of a pod template that has the field `name`, if any. */
function homeInTemplate(name: string): string | undefined {
  if (podFields.includes(name)) return "the template's spec";
  return name === 'labels' || name === 'annotations' ? "the template's metadata" : undefined;
}

/** Adds the example from the field's description, if it has a valid one, because a pattern is hard to read. */
function allowedString({ description = '', minLength = 0, maxLength, pattern }: StructuralSchema): string {
  const kind = minLength > 0 ? 'a non-empty string' : 'a string';
  const sized = maxLength === undefined ? kind : `${kind} of at most ${maxLength} characters`;
  if (pattern === undefined) return sized;
  const example = /such as (\d[^\s,]*\w)/.exec(description)?.[1];
  // recheck-ignore: the pattern and the example both come from the schema, and never from a tenant.
  const hasExample = example !== undefined && new RegExp(pattern, 'u').test(example);
  return hasExample ? `${sized}, such as ${example}, that matches ${pattern}` : `${sized} that matches ${pattern}`;
}

/** Describes the allowed values. The result is inserted into an error message after "it must be". */
function allowed(node: StructuralSchema | undefined): string {
  if (node === undefined) return 'something else';
  if (node.enum !== undefined) return listed(node.enum.map((value) => JSON.stringify(value)));
  switch (node.type) {
    case 'integer':
      return `an integer${range(node.minimum, node.maximum)}`;
    case 'number':
      return `a number${range(node.minimum, node.maximum)}`;
    case 'boolean':
      return 'true or false';
    case 'string':
      if (node.format === 'date-time') return 'a time such as 2026-01-31T12:00:00Z';
      return allowedString(node);
    case 'array':
      return `a list${range(node.minItems, node.maxItems)}${node.minItems === undefined && node.maxItems === undefined ? '' : ' items'}`;
    case 'object': {
      const { required } = node;
      return required === undefined ? 'an object' : `an object with ${required.join(', ')}`;
    }
    case undefined:
      return 'something else';
    default:
      return node.type satisfies never;
  }
}

function listed(values: string[]): string {
  return values.length === 1 ? (values[0] ?? '') : `one of ${values.join(', ')}`;
}

function range(from: number | undefined, to: number | undefined): string {
  if (from !== undefined && to !== undefined && to < 2 ** 31 - 1) return ` from ${from} to ${to}`;
  if (from !== undefined) return ` of at least ${from}`;
  return to === undefined ? '' : ` of at most ${to}`;
}

function schemaAt(path: readonly PropertyKey[]): StructuralSchema | undefined {
  let node: StructuralSchema | undefined = schema;
  for (const key of path) {
    const next: StructuralSchema | 'anything' | undefined =
      node.type === 'array' ? node.items : fieldSchema(node, String(key));
    if (next === undefined || next === 'anything') return undefined;
    node = next;
  }
  return node;
}

function pathText(path: readonly PropertyKey[]): string {
  return path.reduce<string>(
    (text, key) => (typeof key === 'number' ? `${text}[${key}]` : `${text}${text === '' ? '' : '.'}${String(key)}`),
    '',
  );
}

function show(value: unknown): string {
  if (Array.isArray(value)) return 'a list';
  if (isObject(value)) return 'an object';
  const text = JSON.stringify(value) ?? String(value);
  return text.length > 60 ? `${text.slice(0, 57)}…"` : text;
}
