import { randomUUID } from 'node:crypto';
import { BroadcastChannel, getEnvironmentData, setEnvironmentData, type Worker } from 'node:worker_threads';

/*
 * Lets any thread ask rank 0 which files to use, so that all threads, ranks and attempts see the same models and
 * datasets. A request goes to the process's main thread, which answers through rank/start/rank0.ts. The channel is
 * global to the thread, because a program calls `fromPretrained` without a context.
 */

/** What rank 0 decides for a job. */
export interface Rank0Questions {
  /**
   * Returns the commit that the job has pinned a revision to. If there is none yet, pins and returns `proposed`.
   * @param revision `owner/name@branch`, or `datasets/owner/name@branch`
   */
  pinRevision: (revision: string, proposed: string | undefined) => Promise<string | undefined>;
  /** Returns the JSON of `describeFolder` in hugging-face/folder-description.ts. */
  describeFolder: (name: string) => Promise<string>;
  /** Takes and returns the JSON of `answerListWeights` in hugging-face/weight-files.ts. */
  listWeights: (request: string) => Promise<string>;
}

/** How a thread shares the entries of its token cache with the job. See rank/start/tokens.ts. */
export interface TokenQuestions {
  /** Resolves once rank 0 has the cache entry `id`, or has finished opening its data without that entry. */
  awaitTokens: (id: string) => Promise<undefined>;
  /** Copies the cache entry into `folder`, and says where it came from. Undefined if the caller must tokenize. */
  fetchTokens: (id: string, folder: string) => Promise<string | undefined>;
  /** Lets rank 0 serve and store the complete entry in the folder. */
  offerTokens: (id: string, folder: string) => Promise<undefined>;
}

export type Questions = Rank0Questions & TokenQuestions;

interface Request {
  replyTo: string;
  question: keyof Questions;
  parameters: [string, string];
}

const channelKey = 'hayate:rank0';

function answeringChannel(answers: Partial<Questions>): BroadcastChannel {
  const channel = new BroadcastChannel(randomUUID());
  channel.unref();
  channel.addEventListener('message', (event) => {
    const { replyTo, question, parameters } = (event as MessageEvent).data as Request;
    // Ignore a rejection. It also fails the attempt, which ends the thread that is waiting for the reply.
    Promise.resolve(answers[question]?.(...parameters)).then(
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

/** Starts a thread. Until it exits, answers the `askRank0` calls of that thread and of its child threads. */
export function answeringQuestions(answers: Partial<Questions>, start: () => Worker): Worker {
  const channel = answeringChannel(answers);
  // A thread inherits a copy of the environment data.
  setEnvironmentData(channelKey, channel.name);
  try {
    return start().once('exit', () => channel.close());
  } finally {
    setEnvironmentData(channelKey, undefined);
  }
}

/** Returns rank 0's answer, or undefined if nobody answers this question, as happens outside of a job. */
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
