import { nearest } from '@hayate/crds/nearest.ts';
import { isObject } from '@hayate/crds/object-meta.ts';
import { z } from 'zod';
import { ProgramError, textOf } from '../../errors/program-error.ts';
import type { OptimizerOptions } from '../../program/define.ts';
import { didYouMean, integer, mustBe, nonNegative, optionProblems, options, select } from '../../program/options.ts';

const positive = z.number(mustBe('a number above 0')).positive().optional();
const fraction = z.number(mustBe('a number of at least 0 and below 1')).min(0).lt(1).optional();
const flag = z.boolean(mustBe('true or false')).optional();
const amount = nonNegative.optional();

const stepDecay = options({ milestones: z.array(integer(0), mustBe('a list of steps')), gamma: nonNegative });
const namedDecay = z.enum(['cosine', 'linear'], mustBe("'cosine', 'linear' or { milestones, gamma }"));
const schedule = options({
  peak: nonNegative,
  warmupSteps: integer(0).optional(),
  warmupRatio: z.number(mustBe('a number from 0 to 1')).min(0).max(1).optional(),
  decay: select((decay) => (isObject(decay) ? stepDecay : namedDecay)).optional(),
  totalSteps: integer(0).optional(),
  end: amount,
});
const patterns = z.array(z.string(mustBe('a string')), mustBe("a list of names of weights, such as '*/bias'"));
const weightDecay = options({
  rate: nonNegative,
  except: select((except) => (except === 'vectors' ? z.string() : patterns)).optional(),
});

const shared = {
  learningRate: select((rate) => {
    if (typeof rate === 'function') return z.function();
    return isObject(rate) ? schedule : nonNegative;
  }),
  clip: select((clip) =>
    isObject(clip) && Object.keys(clip).length === 1 && !Object.values(clip).includes(undefined)
      ? options({ value: positive, norm: positive, globalNorm: positive })
      : z.never(mustBe('one of { value }, { norm } and { globalNorm }')),
  ).optional(),
  weightDecay: select((decay) => (isObject(decay) ? weightDecay : nonNegative)).optional(),
};
const moments = { beta1: fraction, beta2: fraction, epsilon: amount };

const optimizers: Readonly<Record<OptimizerOptions['kind'], z.ZodRawShape>> = {
  sgd: {},
  momentum: { momentum: nonNegative, nesterov: flag },
  rmsprop: { decay: fraction, momentum: amount, centered: flag, epsilon: amount },
  adagrad: { initialAccumulatorValue: amount },
  adam: moments,
  adamw: moments,
};

const translations = new Map([
  ['lr', 'write learningRate'],
  ['clipnorm', 'write clip: { norm: … }'],
  ['clipvalue', 'write clip: { value: … }'],
  ['globalclipnorm', 'write clip: { globalNorm: … }'],
]);

/** Validates the result of a program's `optimizer`. Throws a {@link ProgramError} that lists every problem. */
export function checkOptimizer(returned: unknown): OptimizerOptions {
  const kinds = Object.keys(optimizers);
  const expected = `optimizer must return { kind: ${kinds.join(' | ')}, learningRate, … }`;
  if (returned instanceof Promise)
    throw new ProgramError('badOptimizer', `${expected}, not a promise; make it not async`);
  if (Array.isArray(returned)) {
    const advice = 'training several networks alternately with separate optimizers is not supported yet';
    throw new ProgramError('badOptimizer', `${expected}, one for all weights; ${advice}`);
  }
  if (!isObject(returned)) throw new ProgramError('badOptimizer', `${expected}, not ${textOf(returned)}`);
  const { kind, ...given } = returned;
  const known = kinds.find((name) => name === kind) as OptimizerOptions['kind'] | undefined;
  if (known === undefined) {
    const hint = didYouMean(typeof kind === 'string' ? nearest(kind, kinds) : undefined);
    throw new ProgramError('badOptimizer', `${expected}; its kind is ${textOf(kind)}${hint}`);
  }
  const advice = (key: string) => translations.get(key.replaceAll('_', '').toLowerCase());
  const problems = optionProblems(options({ ...shared, ...optimizers[known] }, { subject: known, advice }), given);
  const { warmupSteps, warmupRatio } = isObject(given['learningRate']) ? given['learningRate'] : {};
  if (warmupSteps !== undefined && warmupRatio !== undefined) problems.push('set warmupSteps or warmupRatio, not both');
  if (problems.length > 0) {
    throw new ProgramError('badOptimizer', `optimizer returned wrong settings: ${problems.join('; ')}`);
  }
  return returned as unknown as OptimizerOptions;
}
