import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { classTask, type HeadTask, labelsTask, regressionTask, rewardTask } from './head-tasks.ts';

/* Small jobs on published weights, for published-heads.test.ts and `npm run bench -- heads`. */

export interface PublishedJob {
  model: string;
  task: HeadTask;
  globalBatchSize: number;
  parameters?: object;
}

const rowsOf = (file: string) =>
  readFileSync(join(import.meta.dirname, '../../deploy/examples/hugging-face', file), 'utf8')
    .trim()
    .split('\n')
    .map((line) => JSON.parse(line));

const tickets: { text: string; label: string }[] = rowsOf('tickets.jsonl').slice(0, 32);
const texts = tickets.map(({ text }) => text);
const others = tickets.map((_, at) => tickets[(at + 1) % tickets.length]!);
const seconds = others.map(({ text }) => text);
const haveOneClass = tickets.map(({ label }, at) => Number(label === others[at]!.label));
const topics = ['billing', 'defect', 'shipping'];

const pairs = classTask(texts, seconds, haveOneClass);
const ranking: HeadTask = {
  ...pairs,
  problemType: 'multi_label_classification',
  outputs: 1,
  targets: haveOneClass.map((label) => [label]),
  metricsOf: (scores) => pairs.metricsOf(scores.map(([score]) => [1 - score!, score!])),
};

export const publishedJobs: Record<string, PublishedJob> = {
  'distilbert-pairs': { model: 'distilbert/distilbert-base-uncased', task: pairs, globalBatchSize: 8 },
  'roberta-labels': {
    model: 'FacebookAI/roberta-base',
    task: labelsTask(
      texts.map((text, at) => `${text} ${seconds[at]}`),
      tickets.map(({ label }, at) => [...new Set([label, others[at]!.label])].map((name) => topics.indexOf(name))),
    ),
    globalBatchSize: 8,
  },
  'xlm-roberta-regression': {
    model: 'FacebookAI/xlm-roberta-base',
    task: regressionTask(
      texts.map((text, at) => text + [' Danke schön!', ' ありがとう、ｶﾞｲﾄﾞ。', ' 고마워요'.normalize('NFD'), ''][at % 4]),
      texts.map(({ length }) => length / 40),
    ),
    globalBatchSize: 8,
    parameters: { lora: {} },
  },
  'cross-encoder': { model: 'cross-encoder/ms-marco-MiniLM-L6-v2', task: ranking, globalBatchSize: 8 },
  'smollm2-reward': {
    model: 'HuggingFaceTB/SmolLM2-135M-Instruct',
    task: rewardTask(
      rowsOf('preferences.jsonl')
        .slice(0, 16)
        .map(({ prompt, chosen, rejected }) => [
          [...prompt, ...chosen],
          [...prompt, ...rejected],
        ]),
    ),
    globalBatchSize: 2,
    parameters: { lora: {} },
  },
};

/** Writes the job's rows to data.jsonl in `folder`, and returns its `training`, which validates on the same rows. */
export function trainingOf({ model, task, globalBatchSize, parameters }: PublishedJob, folder: string) {
  const data = join(folder, 'data.jsonl');
  writeFileSync(data, task.rows.map((row) => JSON.stringify(row)).join('\n'));
  return {
    program: { builtin: task.builtin },
    parameters: { model, data, validationData: data, ...task.parameters, ...parameters },
    globalBatchSize,
  };
}
