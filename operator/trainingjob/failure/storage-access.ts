/** Compares the job's nodes by whether their workers reach S3. Each polled worker tries S3 every 10 s. */
import type { Pod } from '../../kube/core.ts';
import type { TimeLeft } from '../delays.ts';
import type { PollAnswer } from './poll-answers.ts';

/** The workers try S3 at different moments, so they disagree for a while whenever an outage begins or ends. */
const disagreementMs = 20_000;

/** Whether a worker's latest request to S3 has failed, or its latest try. */
export function lacksStorage({ outage, reachesStorage }: PollAnswer): boolean {
  return outage?.service === 'Storage' || reachesStorage === false;
}

/** Whether a worker needs S3, and a separate try confirms that S3 does not answer. One failed request is not enough. */
export function waitsForStorage({ outage, reachesStorage }: PollAnswer): boolean {
  return outage?.service === 'Storage' && reachesStorage === false;
}

interface PolledJob {
  pods: readonly Pod[];
  pollAnswers: readonly PollAnswer[];
  timeLeft: TimeLeft;
}

/**
 * If some of the job's nodes reach S3 and others do not, names those nodes and says what to do.
 * @param losesSteps whether the job loses its unsaved steps if a worker is replaced
 */
export function storageAdvice({ pods, pollAnswers, timeLeft }: PolledJob, losesSteps = false): string | undefined {
  const nodesWhere = (holds: (answer: PollAnswer) => boolean) => {
    const answered = new Set(pollAnswers.filter(holds).map(({ pod }) => pod));
    const names = pods.flatMap(({ metadata, spec }) => (answered.has(metadata.name) ? (spec.nodeName ?? []) : []));
    return [...new Set(names)].sort();
  };
  const cutOff = nodesWhere(({ reachesStorage }) => reachesStorage === false);
  const connected = nodesWhere(({ reachesStorage }) => reachesStorage === true).filter(
    (name) => !cutOff.includes(name),
  );
  if (connected.length === 0 || !pollAnswers.some(waitsForStorage)) return undefined;
  if (timeLeft('storage disagreement', disagreementMs) > 0) return undefined;
  const comparison = `but the job's other nodes can (${connected.join(', ')})`;
  const price = losesSteps ? ', but replacing a worker loses the unsaved steps, so try a repair first' : '';
  if (cutOff.length > 1)
    return `the nodes ${cutOff.join(', ')} cannot reach S3, ${comparison}; repair or drain them${price}`;
  return `node ${cutOff[0]} cannot reach S3, ${comparison}; unless it recovers, add a node or drain ${cutOff[0]}${price}`;
}
