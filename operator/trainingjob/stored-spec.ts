import { type JobDefaults, withJobDefaults } from '@hayate/crds/job-defaults.ts';
import { isObject } from '@hayate/crds/object-meta.ts';
import { defaultsProblems, type Validated, validateTrainingJob } from '@hayate/crds/schema/validate.ts';
import { apiVersion, resource, type TrainingJobSpec } from '@hayate/crds/trainingjob.ts';
import type { KubeObject } from '../kube/object.ts';

type JobWithSpec = KubeObject & { spec?: unknown };

interface CheckedSpec {
  /** Undefined if there are problems. */
  spec: TrainingJobSpec | undefined;
  problems: string[];
}

/**
 * Validates the spec of a stored job, and fills in the administrator's defaults. Read a stored spec only through this
 * function. The API server checks neither the size of a spec nor most types within a pod template, and one tenant's job
 * must not block or fail the operator's work for other jobs.
 */
export function checkSpec(stored: JobWithSpec, defaults?: JobDefaults): CheckedSpec {
  const checked = validate(stored);
  const problems = checked.ok ? defaultsProblems(defaults, checked.job.spec) : checked.problems;
  if (checked.ok && problems.length === 0) return { spec: withJobDefaults(checked.job.spec, defaults), problems: [] };
  return { spec: undefined, problems: problems.map(({ message }) => message) };
}

/** Whether a stored job sets `suspend: true`. The rest of its spec may be invalid. */
export function asksForSuspension({ spec }: JobWithSpec): boolean {
  return isObject(spec) && spec['suspend'] === true;
}

/** Every change of a pod causes a reconcile, so each version of a spec is validated only once. A spec is immutable. */
const validated = new WeakMap<object, Validated>();

function validate({ metadata: { name, namespace }, spec }: JobWithSpec): Validated {
  const manifest = { apiVersion, kind: resource.kind, metadata: { name, namespace } };
  if (!isObject(spec)) return validateTrainingJob({ ...manifest, spec });
  const checked = validated.get(spec) ?? validateTrainingJob({ ...manifest, spec: withPrunedTemplate(spec) });
  validated.set(spec, checked);
  return checked;
}

/**
 * The CRD of 0.7.0 stored any field beside the template's `metadata` and `spec`, to no effect. The API server hides
 * such fields once the CRD is upgraded, but an administrator may upgrade the operator first.
 */
function withPrunedTemplate(spec: Readonly<Record<string, unknown>>): object {
  const { workers } = spec;
  if (!isObject(workers) || !isObject(workers['template'])) return spec;
  const known = Object.entries(workers['template']).filter(([field]) => field === 'metadata' || field === 'spec');
  return { ...spec, workers: { ...workers, template: Object.fromEntries(known) } };
}
