import { randomUUID } from 'node:crypto';
import { BroadcastChannel, getEnvironmentData, setEnvironmentData, type Worker } from 'node:worker_threads';

/*
 * Every thread of every rank and attempt opens a program's models and datasets, and all must see the same files. So a
 * thread asks its main thread, which has the answers of rank/start/rank0.ts. The channel is ambient, because a program
 * calls `fromPretrained` without a context.
 */

/** What rank 0 decides for a job. */
export interface Rank0Questions {
  /**
   * Returns the job's commit for a revision, or undefined if the job has none yet and the caller proposes none.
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
  /** Resolves once rank 0 has the entry, or has opened its data without it. */
  awaitTokens: (id: string) => Promise<undefined>;
  /** Fills the folder with a verified copy, and returns its source. Undefined if the caller must tokenize. */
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
    // If an answer fails, so does the attempt, which ends the thread.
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

/** Answers the questions of this thread, and of those that it starts. */
export function answerOwnQuestions(answers: Partial<Questions>): void {
  setEnvironmentData(channelKey, answeringChannel(answers).name);
}

/** Starts a thread, and until it exits answers its questions and the questions of the threads that it starts. */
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
