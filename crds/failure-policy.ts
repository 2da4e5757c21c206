import { z } from 'zod';
import { withRules } from './cel-rule.ts';

const matchers = ['onExitCodes', 'onReasons', 'onPodConditions'] as const;
/** Keep this limit small. The API server's cost estimate for the CEL rule of {@link rules} grows with maxItems⁴. */
const maxItems = 16;
const names = z.array(z.string().min(1).max(316)).min(1).max(maxItems);

const ruleFields = z.object({
  action: z
    .enum(['FailJob', 'Restart', 'RestartAndIgnoreMaxRestarts'])
    .meta({ maxLength: 32 })
    .describe('Restart counts toward maxRestarts; RestartAndIgnoreMaxRestarts does not.'),
  onExitCodes: z
    .array(z.int32().min(1).max(255))
    .min(1)
    .max(maxItems)
    .optional()
    .describe('Exit codes of the failed container.'),
  onReasons: names
    .optional()
    .describe('Reasons in status.failures, such as OOMKilled, or capitalized classes, such as NonFinite.'),
  onPodConditions: names.optional().describe('Types of true conditions of the failed pod, such as DisruptionTarget.'),
});

const rule = withRules(ruleFields, {
  rule: `${matchers.map((name) => `(has(self.${name}) ? 1 : 0)`).join(' + ')} == 1`,
  message: 'set exactly one of onExitCodes, onReasons and onPodConditions',
  holds: (r) => matchers.filter((name) => r[name] !== undefined).length === 1,
});

export type FailureRule = z.output<typeof rule>;

const overlaps = matchers.map((name) => `(has(a.${name}) && has(b.${name}) && a.${name}.exists(v, v in b.${name}))`);

function contradict(a: FailureRule, b: FailureRule): boolean {
  return a.action !== b.action && matchers.some((name) => a[name]?.some((v) => b[name]?.some((w) => v === w)));
}

const rules = withRules(z.array(rule).max(maxItems), {
  rule: `self.all(a, self.all(b, a.action == b.action || !(${overlaps.join(' || ')})))`,
  message: 'rules with different actions list the same exit code, reason or pod condition; remove it from one of them',
  holds: (all) => !all.some((a) => all.some((b) => contradict(a, b))),
}).describe('The first rule that matches the root cause of a failed attempt overrides its default handling.');

const backoff = z
  .object({
    initialSeconds: z
      .number()
      .min(0)
      .max(86_400)
      .default(5)
      .describe('Delay before the second consecutive restart. The first has none.'),
    factor: z.number().min(1).max(10).default(2).describe('Multiplier applied to the delay after each restart.'),
    maxSeconds: z.number().min(0).max(86_400).default(300).describe('Maximum delay.'),
    resetAfterSeconds: z
      .number()
      .min(1)
      .max(604_800)
      .default(1800)
      .describe(
        'The backoff also resets after an attempt has run this long. If the attempt then saves a checkpoint, earlier restarts no longer count toward maxRestarts.',
      ),
  })
  .describe(
    'Exponential backoff between restarts. A persistent checkpoint beyond all earlier ones resets it. Jitter shortens each delay by up to 20 %.',
  );

export const failurePolicy = z
  .object({
    maxRestarts: z
      .int32()
      .min(0)
      .max(1000)
      .default(10)
      .describe(
        'Maximum number of restarts after failures without sustained progress (see backoff.resetAfterSeconds). The next failure marks the job as Failed.',
      ),
    rules: rules.optional(),
    restartStrategy: z
      .enum(['ReplaceFailed', 'Recreate'])
      .optional()
      .describe(
        'ReplaceFailed, the default, keeps healthy pods, whose workers roll back to an in-memory snapshot or the checkpoint. Recreate recreates all pods after every failure, and takes no snapshots.',
      ),
    backoff: backoff.default({ initialSeconds: 5, factor: 2, maxSeconds: 300, resetAfterSeconds: 1800 }),
    forceDeleteAfterSeconds: z
      .int32()
      .min(0)
      .max(86_400)
      .default(120)
      .describe(
        'A pod that is still Terminating this long after its grace period, for example on a lost node, is force-deleted so that its volumes can be detached.',
      ),
  })
  .describe('How worker failures are handled.')
  .default({
    maxRestarts: 10,
    backoff: { initialSeconds: 5, factor: 2, maxSeconds: 300, resetAfterSeconds: 1800 },
    forceDeleteAfterSeconds: 120,
  });

export const failure = z.object({
  attempt: z.int32(),
  class: z.string().max(64),
  rank: z.int32().optional(),
  pod: z.string().max(253).optional(),
  node: z.string().max(253).optional(),
  suspectedNode: z
    .string()
    .max(253)
    .optional()
    .describe('Set instead of node if no worker on another node has done better. New pods prefer other nodes.'),
  container: z.string().max(63).optional(),
  exitCode: z.int32().optional(),
  reason: z.string().max(256),
  message: z.string().max(1024),
  logTail: z.string().max(2048).optional().describe('Last output of a container that exited without a report.'),
  step: z.int().optional(),
  checkpointStep: z.int().optional().describe('Step of the latest persistent checkpoint at the time of the failure.'),
  time: z.iso.datetime(),
});
