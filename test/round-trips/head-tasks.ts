/* Tasks for a head. Each says how to get a job's metrics from the scores of a pipeline. */

export interface HeadTask {
  builtin: 'text-classification' | 'reward-model';
  /** What the peer trains. The job must find that out from the rows. */
  problemType: string;
  outputs: number;
  rows: object[];
  /** The labels as the peer takes them. */
  targets?: unknown[];
  parameters: Record<string, unknown>;
  /** The texts or chats for the pipeline. */
  inputs: unknown[];
  metricsOf: (scores: number[][]) => Record<string, number>;
}

const sum = (values: number[]) => values.reduce((total, value) => total + value, 0);
const mean = (values: number[]) => sum(values) / values.length;

function f1Score(actual: boolean[], predicted: boolean[]): number {
  const hits = actual.filter((isActual, at) => isActual && predicted[at]).length;
  return (2 * hits) / [...actual, ...predicted].filter(Boolean).length;
}

function pearson(a: number[], b: number[]): number {
  const [x, y] = [a, b].map((values) => values.map((value) => value - mean(values))) as [number[], number[]];
  const dot = (left: number[], right: number[]) => sum(left.map((value, at) => value * right[at]!));
  return dot(x, y) / Math.sqrt(dot(x, x) * dot(y, y));
}

export const classTask = (texts: string[], seconds: string[], classes: number[]): HeadTask => ({
  builtin: 'text-classification',
  problemType: 'single_label_classification',
  outputs: new Set(classes).size,
  rows: texts.map((text, at) => ({ text, second: seconds[at], label: classes[at] })),
  targets: classes,
  parameters: { textPairColumn: 'second' },
  inputs: texts.map((text, at) => ({ text, text_pair: seconds[at] })),
  metricsOf: (scores) => ({
    loss: mean(scores.map((row, at) => -Math.log(row[classes[at]!]!))),
    accuracy: mean(scores.map((row, at) => Number(row.indexOf(Math.max(...row)) === classes[at]))),
  }),
});

/** @param sets for each text, some of the labels 0, 1 and 2 */
export function labelsTask(texts: string[], sets: number[][]): HeadTask {
  const labels = [0, 1, 2];
  const flags = sets.map((set) => labels.map((label) => set.includes(label)));
  return {
    builtin: 'text-classification',
    problemType: 'multi_label_classification',
    outputs: labels.length,
    rows: texts.map((text, at) => ({ text, label: sets[at]!.map((label) => 'abc'[label]) })),
    targets: flags,
    parameters: {},
    inputs: texts,
    metricsOf(scores) {
      const predicted = scores.map((row) => row.map((score) => score > 0.5));
      const column = (rows: boolean[][], label: number) => rows.map((row) => row[label]!);
      return {
        loss: mean(scores.flat().map((score, at) => -Math.log(flags.flat()[at] ? score : 1 - score))),
        f1Score: f1Score(flags.flat(), predicted.flat()),
        macroF1Score: mean(labels.map((label) => f1Score(column(flags, label), column(predicted, label)))),
      };
    },
  };
}

export const regressionTask = (texts: string[], values: number[]): HeadTask => ({
  builtin: 'text-classification',
  problemType: 'regression',
  outputs: 1,
  rows: texts.map((text, at) => ({ text, label: values[at] })),
  targets: values,
  parameters: {},
  inputs: texts,
  metricsOf: (scores) => ({
    loss: mean(scores.flat().map((score, at) => (score - values[at]!) ** 2)),
    meanAbsoluteError: mean(scores.flat().map((score, at) => Math.abs(score - values[at]!))),
    pearsonCorrelation: pearson(scores.flat(), values),
  }),
});

function rewardMetrics(scores: number[][], margins: number[], centering: number) {
  const rewards = margins.map((_, at) => ({ chosen: scores[2 * at]![0]!, rejected: scores[2 * at + 1]![0]! }));
  const lossOf = ({ chosen, rejected }: (typeof rewards)[0], at: number) =>
    Math.log1p(Math.exp(margins[at]! - chosen + rejected)) + centering * (chosen + rejected) ** 2;
  return {
    loss: mean(rewards.map(lossOf)),
    rewardAccuracy: mean(rewards.map(({ chosen, rejected }) => Number(chosen > rejected))),
    rewardMargin: mean(rewards.map(({ chosen, rejected }) => chosen - rejected)),
  };
}

/** @param chats for each pair, the chosen chat and the rejected one */
export const rewardTask = (chats: object[][][]): HeadTask => ({
  builtin: 'reward-model',
  problemType: 'reward',
  outputs: 1,
  rows: chats.map(([chosen, rejected]) => ({ chosen, rejected })),
  parameters: {},
  inputs: chats.flat(),
  metricsOf: (scores) => rewardMetrics(scores, Array(chats.length).fill(0), 0),
});

/** In the tiny models, each letter is a token. So the long texts are cut, as is either side of some pairs. */
export const sequenceLength = 32;

const long = 'the quick brown fox jumps over the lazy dog';
const texts = ['a cat', 'dogs bark', long, 'no', 'we sing', 'ok then', long.slice(10, 30), 'x', 'hello there'];
const seconds = ['a pet', long, 'it jumps', 'yes', 'song', 'fine', long.slice(20, 40), 'y z', 'hi'];

export const classifierTasks = {
  pairs: classTask(texts, seconds, [0, 1, 2, 0, 1, 2, 0, 1, 2]),
  'several labels': labelsTask(texts, [[0], [1, 2], [], [0, 1, 2], [2], [1], [0, 2], [0], [1]]),
  regression: regressionTask(texts, [0.5, 1, -0.25, 2, 0, 1.75, -1, 0.125, 1]),
};

/** Most of these pairs are short and a few are cut, so the passes of an encoder pack them. */
export const unevenPairs: HeadTask = (() => {
  const rows = [...Array(30).keys()];
  const letters = (count: number, first: number) =>
    long
      .repeat(8)
      .slice(first, first + count)
      .trim();
  const task = classTask(
    rows.map((at) => letters(at % 7 === 0 ? 100 + 6 * at : 3 + ((11 * at) % 40), at)),
    rows.map((at) => letters(3 + ((5 * at) % 30), 2 * at)),
    rows.map((at) => at % 3),
  );
  return { ...task, parameters: { ...task.parameters, sequenceLength: 256 } };
})();

const preferences = [
  ['hi', 'yes', 'no'],
  ['a', 'b', 'c'],
  ['why', 'so', 'if'],
  ['b', 'ok', 'x'],
  ['c', 'd', 'nah'],
] as const;

const margins = preferences.map((_, at) => at / 4);
const rewardOfTexts: HeadTask = {
  builtin: 'reward-model',
  problemType: 'reward',
  outputs: 1,
  rows: preferences.map(([prompt, chosen, rejected], at) => ({ prompt, chosen, rejected, margin: margins[at] })),
  parameters: { centerRewardsCoefficient: 0.1 },
  inputs: preferences.flatMap(([prompt, ...answers]) => answers.map((answer) => `${prompt}${answer}<eos>`)),
  metricsOf: (scores) => rewardMetrics(scores, margins, 0.1),
};

const chats = preferences.map(([prompt, ...answers]) =>
  answers.map((content) => [
    { role: 'user', content: prompt },
    { role: 'assistant', content },
  ]),
);

export const rewardTasks = { 'rewards of texts': rewardOfTexts, 'rewards of chats': rewardTask(chats) };
