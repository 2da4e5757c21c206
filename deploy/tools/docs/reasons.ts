import { warningRemedies } from '@hayate/crds/warnings.ts';
import { conditionReasons, podFailureReasons } from '@hayate/operator/trainingjob/reasons.ts';
import { failureReasons } from '@hayate/worker/errors/reasons.ts';
import { code, prose } from './markdown.ts';

type Remedies = readonly { reasons: readonly string[]; remedy: string }[];

/** The page with each reason of a job's status, and its remedy. */
export function reasonSections(): string[] {
  const warnings = Object.entries(warningRemedies).map(([reason, remedy]) => ({ reasons: [reason], remedy }));
  return [
    "Read the message in a job's status first, because it names the cause. This page has the remedy for each reason. " +
      'For a job that waits, see [the runbook](../guides/runbook.md#my-job-is-not-training).',
    '## Failure reasons',
    'Each entry of `status.failures` has a class, which decides whether the job restarts, and a reason, which ' +
      '[a rule](../guides/jobs.md#handle-failures) can match. For a class such as `peerLost`, see the reason of the ' +
      'same name under [Worker failures](#worker-failures). Reasons of Kubernetes and Kueue, such as `OOMKilled`, ' +
      'are passed on unchanged. `hayate validate` or `hayate run` reproduces the failures of a program.',
    ...topics({ ...failureReasons, 'Pods and nodes': podFailureReasons }),
    '## Condition reasons',
    ...topics(conditionReasons),
    '## Warnings',
    'Training continues after these. Each is also an event, and is printed by `hayate run` and `hayate submit`.',
    list(warnings),
  ];
}

function topics(byTopic: Record<string, Remedies>): string[] {
  return Object.entries(byTopic).flatMap(([topic, remedies]) => [`### ${topic}`, list(remedies)]);
}

function list(remedies: Remedies): string {
  return remedies.map(({ reasons, remedy }) => `- ${reasons.map(code).join(', ')}: ${prose(remedy)}`).join('\n');
}
