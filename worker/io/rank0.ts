import { randomUUID } from 'node:crypto';
import { BroadcastChannel, getEnvironmentData, setEnvironmentData, type Worker } from 'node:worker_threads';

/*
 * Lets any thread ask rank 0 which files to use, so that all threads, ranks and attempts see the same models and
 * datasets. A request goes over a BroadcastChannel to the main thread, which answers through rank/start/rank0.ts. A
 * program calls `fromPretrained` without any context that could carry the channel. The channel's name is therefore
 * stored in the thread's environment data.
 */

export interface Rank0Questions {
  /**
   * Returns the commit that this job uses for `revision`. If no commit is pinned yet, pins and returns `proposed`.
   * @param revision `owner/name@branch`, or `datasets/owner/name@branch`
   */
  pinRevision: (revision: string, proposed: string | undefined) => Promise<string | undefined>;
  /** Runs `describeFolder` from hugging-face/folder-description.ts on rank 0, and returns the result as JSON. */
  describeFolder: (name: string) => Promise<string>;
  /** Runs `answerListWeights` from hugging-face/weight-files.ts on rank 0. The request and the result are JSON. */
  listWeights: (request: string) => Promise<string>;
  /** Waits until rank 0 has made the job's data plan, and returns it as JSON. */
  dataPlan: () => Promise<string>;
  /** Returns JSON: on rank 0 `{ kept }`, the decisions of the checkpoint, and on other ranks `{ decided }`. */
  beginDataPlan: () => Promise<string>;
  /** Gives the plan that rank 0 has made to all who wait for it. */
  offerDataPlan: (plan: string) => Promise<void>;
  /** Returns undefined if the caller must refuse data with two meanings. Only rank 0 must, and only in a new job. */
  acceptsDataAsBefore: () => Promise<'yes' | undefined>;
}

/** Lets ranks share tokenized datasets, which are the entries of the token cache. See rank/start/tokens.ts. */
export interface TokenQuestions {
  /** Waits until rank 0 has the cache entry `id`, or until rank 0 has opened all its datasets and still lacks it. */
  awaitTokens: (id: string) => Promise<undefined>;
  /** Copies the cache entry `id` into `folder`. Returns where it was fetched from, or undefined on a cache miss. */
  fetchTokens: (id: string, folder: string) => Promise<string | undefined>;
  /** Announces that `folder` holds the complete cache entry `id`. Rank 0 stores the entry and serves it to peers. */
  offerTokens: (id: string, folder: string) => Promise<undefined>;
}

export type Questions = Rank0Questions & TokenQuestions;

interface Request {
  replyTo: string;
  question: keyof Questions;
  parameters: [string, string];
}

const channelKey = 'hayate:rank0';

/** Questions wait until the answers are known. */
type Answers = Partial<Questions> | Promise<Partial<Questions>>;

function answeringChannel(answers: Answers): BroadcastChannel {
  const channel = new BroadcastChannel(randomUUID());
  channel.unref();
  channel.addEventListener('message', (event) => {
    const { replyTo, question, parameters } = (event as MessageEvent).data as Request;
    // If the handler fails, send no reply. Its error ends the job's current attempt, so the caller does not hang.
    Promise.resolve(answers)
      .then(async (known) => await known[question]?.(...parameters))
      .then(
        (answer) => {
          const reply = new BroadcastChannel(replyTo);
          reply.postMessage({ answer });
          reply.close();
        },
        () => {},
      );
  });
  return channel;
}

/** Answers the `askRank0` calls of this thread and of its child threads. */
export function answerOwnQuestions(answers: Partial<Questions>): void {
  setEnvironmentData(channelKey, answeringChannel(answers).name);
}

/** Starts a thread. Answers the `askRank0` calls of that thread and of its child threads, until the thread exits. */
export function answeringQuestions(answers: Answers, start: () => Worker): Worker {
  const channel = answeringChannel(answers);
  // The new thread copies the environment data when it starts, so `channelKey` can be cleared right afterwards.
  setEnvironmentData(channelKey, channel.name);
  try {
    return start().once('exit', () => channel.close());
  } finally {
    setEnvironmentData(channelKey, undefined);
  }
}

/** Returns rank 0's answer. Returns undefined if no handler answers the question, for example outside of a job. */
export async function askRank0<Question extends keyof Questions>(
  question: Question,
  ...parameters: Parameters<Questions[Question]>
): Promise<string | undefined> {
  const name = getEnvironmentData(channelKey) as string | undefined;
  if (name === undefined) return undefined;
  const replyTo = randomUUID();
  const channel = new BroadcastChannel(name);
  const reply = new BroadcastChannel(replyTo);
  const answered = new Promise<MessageEvent>((resolve) =>
    reply.addEventListener('message', (event) => resolve(event as MessageEvent)),
  );
  channel.postMessage({ replyTo, question, parameters });
  channel.close();
  const { data } = await answered;
  reply.close();
  return (data as { answer: string | undefined }).answer;
}
