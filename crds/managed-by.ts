import { z } from 'zod';
import type { CelRule } from './cel-rule.ts';

const ownController = 'hayate.dev/trainingjob-controller';

/** `spec.managedBy` of a TrainingJob, as in batch Job (KEP-4368). */
export const managedBy = z
  .string()
  .max(63)
  .regex(/^[a-z0-9]([-a-z0-9.]*[a-z0-9])?[/][-A-Za-z0-9._~/]+$/)
  .optional()
  .describe(
    `Controller that manages the job, as a domain-prefixed path. The operator ignores the job unless this is unset or ${ownController}. Immutable.`,
  );

export const managedByImmutable: CelRule = {
  rule: 'has(self.managedBy) ? has(oldSelf.managedBy) && self.managedBy == oldSelf.managedBy : !has(oldSelf.managedBy)',
  message: 'managedBy is immutable; delete the job and apply it again',
  fieldPath: '.managedBy',
};

/** Whether another controller manages the job. Accepts any `spec`, so that it can be called before validation. */
export function isManagedExternally(spec: unknown): boolean {
  return ((spec as { managedBy?: unknown } | undefined)?.managedBy ?? ownController) !== ownController;
}
