import { generator } from '../../../worker/engine/random.ts';
import { classTask, type HeadTask } from '../../round-trips/head-tasks.ts';
import { type PublishedJob, publishedJobs } from '../../round-trips/published-jobs.ts';

export interface Job extends PublishedJob {
  /** Whether the peer also runs with `group_by_length`. */
  isUneven?: boolean;
  /** If set, `model` is the folder in which the peer writes a RoBERTa with these settings and random weights. */
  randomConfig?: object;
}

/** Each of these is one token, in the published models and in the random one. */
export const words = 'the sun and moon of wind is a gain or loss in flat red town'.split(' ');

/**
 * Rows with log-normal lengths, of which most are short and a few are long. A row's class shifts its choice of words.
 * @param medians the median number of words in a row's text, and in its second text if it is a pair
 */
function unevenTask(count: number, medians: [number] | [number, number], sigma: number): HeadTask {
  const random = generator(count, ...medians);
  const normal = () => Math.sqrt(-2 * Math.log(1 - random())) * Math.cos(2 * Math.PI * random());
  const classes = Array.from({ length: count }, (_, at) => at % 3);
  const [texts, seconds] = medians.map((median) =>
    classes.map((label) => {
      const length = Math.max(3, Math.min(Math.round(median * Math.exp(sigma * normal())), 500 / medians.length));
      return Array.from({ length }, () => words[4 * label + Math.floor(7 * random())]).join(' ');
    }),
  );
  const task = classTask(texts!, seconds ?? [], classes);
  // The type lets a cross-encoder, which has one output, get a new head.
  return { ...task, parameters: { ...(seconds && task.parameters), problemType: task.problemType } };
}

const uneven = (model: string, globalBatchSize: number, task: HeadTask, randomConfig?: object): Job => ({
  model,
  task,
  globalBatchSize,
  isUneven: true,
  ...(randomConfig && { randomConfig }),
});
const tiny = { hidden_size: 32, intermediate_size: 64, num_hidden_layers: 1, num_attention_heads: 2, vocab_size: 32 };

/** The jobs that need the Hugging Face Hub, and that a CPU runs by default. */
export const cpuJobs: Record<string, Job> = {
  'minilm-uneven': uneven('sentence-transformers/all-MiniLM-L6-v2', 32, unevenTask(320, [30], 0.9)),
  'cross-encoder-uneven': uneven('cross-encoder/ms-marco-MiniLM-L6-v2', 16, unevenTask(256, [9, 55], 0.6)),
  'distilbert-uneven': uneven('distilbert/distilbert-base-uncased', 8, unevenTask(96, [24], 1)),
  ...publishedJobs,
};

export const jobs: Record<string, Job> = {
  ...cpuJobs,
  'random-roberta-64': uneven('random', 64, unevenTask(12_800, [48], 0.8), {}),
  'random-roberta-256': uneven('random', 256, unevenTask(25_600, [48], 0.8), {}),
  'random-tiny': uneven('random', 16, unevenTask(200, [48], 0.8), tiny),
};
