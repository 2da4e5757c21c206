import { z } from 'zod';
import type { CelRule } from './cel-rule.ts';

const maxDependencies = 16;

const jobName = z
  .string()
  .max(63)
  .regex(/^[a-z]([-a-z0-9]*[a-z0-9])?$/);

/** `spec.dependsOn` of a TrainingJob. It follows the `dependsOn` field of the Kubernetes JobSet API. */
export const dependsOn = z
  .array(
    z.object({
      name: jobName.describe('Name of a TrainingJob in the same namespace. It may be created later than this job.'),
      status: z
        .enum(['Complete'])
        .default('Complete')
        .describe('The state to wait for. As in JobSet, Complete means that the job has succeeded.'),
    }),
  )
  .max(maxDependencies)
  .optional()
  .describe(
    'Jobs that must succeed before this job starts. Until then, the job has the phase Waiting, and no pods or quota. If one of them fails, the job fails. Immutable.',
  );

export const dependsOnImmutable: CelRule = {
  rule: 'has(self.dependsOn) ? has(oldSelf.dependsOn) && self.dependsOn == oldSelf.dependsOn : !has(oldSelf.dependsOn)',
  message: 'dependsOn is immutable; delete the job and apply it again',
  fieldPath: '.dependsOn',
};

export const succeededDependencies = z
  .array(z.object({ name: z.string().max(63), uid: z.string().max(128) }))
  .max(maxDependencies)
  .describe('The jobs of spec.dependsOn that have succeeded. They count even if they are deleted afterwards.');

/** The distinct names in `spec.dependsOn`. Accepts an unvalidated spec. */
export function dependencyNames(spec: unknown): string[] {
  const given = (spec as { dependsOn?: unknown } | undefined)?.dependsOn;
  const entries = given === undefined ? [] : (dependsOn.safeParse(given).data ?? []);
  return [...new Set(entries.map(({ name }) => name))];
}

/**
 * Returns the shortest chain of dependencies between two jobs, such as `['c', 'b', 'a']`, or undefined if there is no
 * chain. To find a cycle, pass one job as both `from` and `to`.
 */
export function dependencyPath(
  from: string,
  to: string,
  dependenciesOf: (name: string) => readonly string[],
): string[] | undefined {
  // The iterator of a Map also visits the entries that are added meanwhile, so this is a breadth-first search.
  const predecessors = new Map<string, string | undefined>([[from, undefined]]);
  for (const name of predecessors.keys()) {
    const dependencies = dependenciesOf(name);
    if (dependencies.includes(to)) {
      const path = [to];
      for (let at: string | undefined = name; at !== undefined; at = predecessors.get(at)) path.push(at);
      return path.reverse();
    }
    for (const next of dependencies) if (!predecessors.has(next)) predecessors.set(next, name);
  }
  return undefined;
}
