import { isAsyncFunction } from 'node:util/types';
import { nearest } from '@hayate/crds/nearest.ts';
import { isObject } from '@hayate/crds/object-meta.ts';
import { z } from 'zod';
import { builtinLoss, builtinLosses, isCrossEntropy, isLossName, lossNames } from './loss-names.ts';
import { always, didYouMean, matching, mustBe, nonNegative, options, select } from './options.ts';

/**
 * Maps loss names from PyTorch and `tf.losses`, without the "loss" suffix, to suggestions for error messages. The names
 * are not accepted as aliases, because those losses may have different inputs or defaults.
 */
const similar = new Map([
  ['crossentropy', 'sparseSoftmaxCrossEntropy'],
  ['log', 'sigmoidCrossEntropy'],
  ['absolutedifference', 'meanAbsoluteError'],
  ['smoothl1', 'huber'],
  ['cosine', 'cosineProximity'],
]);

const expected = mustBe(`one of ${builtinLosses.join(', ')}, their names in Keras, or a function`);
const fn = matching((value) => typeof value === 'function' || isLossName(value), {
  error: (issue) => {
    const name = typeof issue.input === 'string' ? issue.input.toLowerCase().replace(/loss$/, '') : '';
    return expected.error(issue) + didYouMean(similar.get(name) ?? nearest(name, lossNames));
  },
}).refine((value) => !isAsyncFunction(value), 'must not be async: it is traced once, and reads no data');

const byClass = z.record(z.string().regex(/^\d+$/), nonNegative).or(z.array(nonNegative));
const withOptions = options({
  fn,
  weight: z.number(mustBe('a number')).optional(),
  fromLogits: z.boolean(mustBe('true or false')).optional(),
  labelSmoothing: z.number(mustBe('a number from 0 to 1')).min(0).max(1).optional(),
  classWeight: matching(
    (value) => byClass.safeParse(value).success,
    mustBe('numbers of at least 0 by class index, such as { 0: 1, 1: 5 }'),
  ).optional(),
  ignoreIndex: z.int(mustBe('an integer')).optional(),
}).superRefine((loss, context) => {
  const isSparse = isLossName(loss.fn) && builtinLoss(loss.fn) === 'sparseSoftmaxCrossEntropy';
  if (loss.ignoreIndex !== undefined && !isSparse)
    context.addIssue({ code: 'custom', path: ['ignoreIndex'], message: 'needs a sparse cross entropy' });
  if (isCrossEntropy(loss.fn)) return;
  if (loss.fromLogits !== undefined && typeof loss.fn !== 'function')
    context.addIssue({ code: 'custom', path: ['fromLogits'], message: 'needs a cross entropy or a function' });
  for (const key of ['labelSmoothing', 'classWeight'])
    if (loss[key] !== undefined) context.addIssue({ code: 'custom', path: [key], message: 'needs a cross entropy' });
}, always);

const single = select((loss) => (isObject(loss) ? withOptions : fn));

export const lossSchema = select((loss) => {
  if (typeof loss !== 'object' || loss === null || 'fn' in loss) return single;
  if (Object.keys(loss).length === 0) return z.never('must have a loss for at least one output');
  return Array.isArray(loss) ? z.array(single) : z.record(z.string(), single);
});
