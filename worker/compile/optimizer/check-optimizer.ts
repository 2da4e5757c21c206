import { nearest } from '@hayate/crds/nearest.ts';
import type { OptimizerSettings } from '../../program/define.ts';
import { ProgramError, textOf } from '../../program/program-error.ts';

/** Problems of a setting's value, in sentences. */
type Check = (name: string, value: unknown) => string[];
type Checks = Readonly<Record<string, Check>>;

const must =
  (what: string, accepts: (value: unknown) => boolean): Check =>
  (name, value) =>
    accepts(value) ? [] : [`${name} must be ${what}, not ${textOf(value)}`];
const optional =
  (check: Check): Check =>
  (name, value) =>
    value === undefined ? [] : check(name, value);

const isNumber = (value: unknown): value is number => typeof value === 'number' && Number.isFinite(value);
const amount = must('a number of at least 0', (value) => isNumber(value) && value >= 0);
const above0 = must('a number above 0', (value) => isNumber(value) && value > 0);
const share = must('a number of at least 0 and below 1', (value) => isNumber(value) && value >= 0 && value < 1);
const choice = must('true or false', (value) => typeof value === 'boolean');
const steps = must('a whole number of at least 0', (value) => Number.isInteger(value) && (value as number) >= 0);
const list = (what: string, accepts: (value: unknown) => boolean) =>
  must(`a list of ${what}`, (value) => Array.isArray(value) && value.every(accepts));

const isSettings = (value: unknown): value is Readonly<Record<string, unknown>> =>
  typeof value === 'object' && value !== null && !Array.isArray(value);

/** An object with these settings. */
const settings =
  (checks: Checks): Check =>
  (name, value) =>
    isSettings(value)
      ? problemsOf(name, checks, value, `${name}.`)
      : must(`{ ${Object.keys(checks).join(', ')} }`, () => false)(name, value);

const decay: Check = (name, value) => {
  if (isSettings(value)) return settings({ steps: list('steps', Number.isInteger), factor: amount })(name, value);
  return must("'cosine', 'linear' or { steps, factor }", (kind) => kind === 'cosine' || kind === 'linear')(name, value);
};
const schedule = settings({
  start: amount,
  warmUpSteps: optional(steps),
  decay: optional(decay),
  totalSteps: optional(steps),
  end: optional(amount),
});
const learningRate: Check = (name, value) => {
  if (typeof value === 'function') return [];
  return isSettings(value) ? schedule(name, value) : amount(name, value);
};

const clips = { value: above0, norm: above0, globalNorm: above0 };
const clip: Check = (name, value) => {
  const one = must(
    'one of { value }, { norm } and { globalNorm }',
    (given) => isSettings(given) && Object.keys(given).length === 1,
  );
  const problems = one(name, value);
  if (problems.length > 0) return problems;
  const [kind] = Object.keys(value as object) as [keyof typeof clips];
  return settings(Object.hasOwn(clips, kind) ? { [kind]: clips[kind] } : clips)(name, value);
};

const weightDecay: Check = (name, value) => {
  if (!isSettings(value)) return amount(name, value);
  return settings({
    rate: amount,
    except: list("names of weights, such as '*/bias'", (each) => typeof each === 'string'),
  })(name, value);
};

const shared: Checks = {
  learningRate,
  clip: optional(clip),
  weightDecay: optional(weightDecay),
  accumulateSteps: optional(
    must('a whole number of at least 1', (value) => Number.isInteger(value) && (value as number) >= 1),
  ),
};
const moments: Checks = { beta1: optional(share), beta2: optional(share), epsilon: optional(amount) };

const optimizers: Readonly<Record<OptimizerSettings['kind'], Checks>> = {
  sgd: {},
  momentum: { momentum: amount, nesterov: optional(choice) },
  rmsprop: {
    decay: optional(share),
    momentum: optional(amount),
    centered: optional(choice),
    epsilon: optional(amount),
  },
  adagrad: { initialAccumulatorValue: optional(amount) },
  adam: moments,
  adamw: moments,
  lamb: moments,
};

/** What settings of Keras and PyTorch are called here. */
const translations = new Map([
  ['lr', 'learningRate'],
  ['clipnorm', 'clip: { norm: … }'],
  ['clipvalue', 'clip: { value: … }'],
  ['globalclipnorm', 'clip: { globalNorm: … }'],
  ['gradientaccumulationsteps', 'accumulateSteps'],
]);

/** Settings that a program's `optimizer` returned. Throws {@link ProgramError} with all that is wrong with them. */
export function checkOptimizer(returned: unknown): OptimizerSettings {
  const kinds = Object.keys(optimizers);
  const wanted = `optimizer must return { kind: ${kinds.join(' | ')}, learningRate, … }`;
  if (returned instanceof Promise)
    throw new ProgramError('badOptimizer', `${wanted}, not a promise; make it not async`);
  if (Array.isArray(returned)) {
    const advice = 'networks that are trained in turn, each by an optimizer of its own, cannot be trained yet';
    throw new ProgramError('badOptimizer', `${wanted}, one for all weights; ${advice}`);
  }
  if (!isSettings(returned)) throw new ProgramError('badOptimizer', `${wanted}, not ${textOf(returned)}`);
  const { kind, ...given } = returned;
  const known = kinds.find((name) => name === kind) as OptimizerSettings['kind'] | undefined;
  if (known === undefined) {
    const meant = typeof kind === 'string' ? nearest(kind, kinds) : undefined;
    const hint = meant === undefined ? '' : `; did you mean ${meant}?`;
    throw new ProgramError('badOptimizer', `${wanted}; its kind is ${textOf(kind)}${hint}`);
  }
  const problems = problemsOf(known, { ...shared, ...optimizers[known] }, given);
  if (problems.length > 0) {
    throw new ProgramError('badOptimizer', `optimizer returned wrong settings: ${problems.join('; ')}`);
  }
  return returned as unknown as OptimizerSettings;
}

/** Settings that `of` does not have, then wrong values. */
function problemsOf(of: string, checks: Checks, given: Readonly<Record<string, unknown>>, prefix = ''): string[] {
  const names = Object.keys(checks);
  const unknown = Object.keys(given).flatMap((name) => {
    if (given[name] === undefined || names.includes(name)) return [];
    const translated = translations.get(name.replaceAll('_', '').toLowerCase());
    const meant = translated ?? nearest(name, names);
    const hint =
      meant === undefined
        ? `it has ${names.join(', ')}`
        : translated === undefined
          ? `did you mean ${meant}?`
          : `write ${meant}`;
    return [`${of} has no setting ${name}; ${hint}`];
  });
  return [...unknown, ...names.flatMap((name) => checks[name]?.(`${prefix}${name}`, given[name]) ?? [])];
}
