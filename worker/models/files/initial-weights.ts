import { redactUrls } from '@hayate/crds/redact.ts';
import { weightMismatchPrefix } from '@hayate/crds/worker-report.ts';
import type { StateLayout } from '../../checkpoint/state-buffer.ts';
import { ProgramError } from '../../errors/program-error.ts';
import type { LoadingRules, SavedModel } from '../../graph/saved-model.ts';
import { rejectAmbiguousNames } from './former-names.ts';
import { pytorchWeight, withRecurrentKernels } from './pytorch-weights.ts';
import { type SourceTensor } from './source-tensor.ts';

export interface WeightMatch {
  sources: ReadonlyMap<string, SourceTensor>;
  matched: readonly string[];
  /** Weights that stay randomly initialized. If the file has a weight in another shape, its entry shows both shapes. */
  missing: readonly string[];
  /** The subset of `missing` that is frozen (`trainable: false`) and therefore stays random. */
  missingFrozen: readonly string[];
  /** The subset of `missing` that is frozen, and whose values are as the program means them. */
  keptFrozen?: readonly string[];
  unused: readonly string[];
  /** The weights in `matched` that come from a Hugging Face base model and are not changed by a LoRA adapter. */
  ofBaseModel?: readonly string[];
  /** How messages to the user refer to the source of the weights. Defaults to the source's location. */
  origin?: string;
  /** Identifies the earlier job's model for the export's record, if `initialWeights` is `job:NAME`. */
  earlierModel?: string | undefined;
  notes?: readonly string[];
}

/**
 * Matches the model's weights with those in `file` by name and shape, without reading values. Hayate, tf.layers and
 * PyTorch names are accepted. Throws ProgramError if no weight matches, or if the match breaks one of the `rules`.
 */
export function matchWeights(
  layout: StateLayout,
  weights: SavedModel['weights'],
  file: readonly SourceTensor[],
  rules?: LoadingRules,
): WeightMatch {
  const given = withRecurrentKernels(file);
  const find = weightFinder(given, rules?.givenNames ?? {});
  const matched: string[] = [];
  const missing: string[] = [];
  const missingFrozen: string[] = [];
  const used = new Set<string>();
  const sources = new Map<string, SourceTensor>();
  const { tensors, frozen = [] } = layout;
  const shapes = new Map([...tensors, ...frozen].map(({ name, shape }) => [name, shape]));
  const frozenNames = new Set(frozen.map(({ name }) => name));
  for (const { name, layersName } of weights) {
    const shape = shapes.get(name) ?? [];
    const found = find(name, layersName, shape);
    if (found !== undefined) used.add(found.name);
    if (found?.shape.join() === shape.join()) {
      sources.set(name, { ...found, name });
      matched.push(name);
      continue;
    }
    const both = found && ` ([${shape.join(', ')}] here, [${found.shape.join(', ')}] in the file)`;
    const label = name + (both ?? '');
    missing.push(label);
    if (frozenNames.has(name)) missingFrozen.push(label);
  }
  const unused = given.filter((tensor) => !used.has(tensor.name)).map((tensor) => givenNameOf(tensor) ?? tensor.name);
  const result = { sources, matched, missing, missingFrozen, unused };
  if (matched.length === 0) {
    const theirs = unused.length === 0 ? '' : `, the file ${listNames(unused)}; give your layers the names in the file`;
    const message = `initialWeights has none of the model's weights: the model has ${listNames(missing)}${theirs}`;
    throw new ProgramError('badWeights', message);
  }
  if (rules === undefined) return result;
  const lacking = new Set(weights.map(({ name }) => name).filter((name) => !sources.has(name)));
  rejectAmbiguousNames(sources, lacking, rules);
  rejectRandomFrozen(
    rules.required.filter((name) => lacking.has(name) && frozenNames.has(name)),
    result,
  );
  rejectOtherGates(sources, rules);
  return { ...result, missingFrozen: [], keptFrozen: missingFrozen };
}

const givenNameOf = (tensor: SourceTensor) => ('givenName' in tensor ? tensor.givenName : undefined);

/** A name that a program has given decides. The position of a layer decides only if no such name contradicts it. */
function weightFinder(file: readonly SourceTensor[], givenNames: LoadingRules['givenNames']) {
  const keyedBy = (nameOf: (tensor: SourceTensor) => string | undefined) =>
    file.flatMap((tensor) => (nameOf(tensor) ? [[nameOf(tensor)!, tensor] as const] : []));
  const byName = new Map([
    ...keyedBy((tensor) => ('layersName' in tensor ? tensor.layersName : undefined)),
    ...keyedBy(givenNameOf),
    ...keyedBy(({ name }) => name),
  ]);
  const ownNames = new Set(Object.values(givenNames));
  return (name: string, layersName: string, shape: readonly number[]) => {
    const own = givenNames[name];
    const named = own === undefined ? undefined : (byName.get(own) ?? pytorchWeight(own, shape, byName));
    if (named !== undefined) return named;
    const found = byName.get(name) ?? byName.get(layersName) ?? pytorchWeight(name, shape, byName);
    const theirs = found && givenNameOf(found);
    return theirs !== undefined && (own !== undefined || ownNames.has(theirs)) ? undefined : found;
  };
}

function rejectRandomFrozen(names: readonly string[], { missingFrozen, unused }: WeightMatch): void {
  if (names.length === 0) return;
  const labels = missingFrozen.filter((label) => names.includes(label.replace(/ \(.*/, '')));
  const theirs = unused.length === 0 ? '' : `; the file also has ${listNames(unused)}`;
  const patterns = [...new Set(names.map((name) => `'${name.replace(/[^/]+$/, '*')}'`))];
  throw new ProgramError(
    'badWeights',
    `initialWeights lacks the frozen weights ${listNames(labels)}, which would stay random${theirs}; give their layers the names and shapes in the file, or make them trainable. If they are meant to be random, write randomWeights: [${listNames(patterns)}]`,
  );
}

function rejectOtherGates(sources: ReadonlyMap<string, SourceTensor>, { withDefaultGates }: LoadingRules): void {
  const name = withDefaultGates.find((each) => 'hasSigmoidGates' in (sources.get(each) ?? {}));
  if (name === undefined) return;
  throw new ProgramError(
    'badWeights',
    `the weights of ${name.replace(/\/[^/]+$/, '')} in initialWeights were trained with sigmoid gates, but the layer uses hardSigmoid, the default of TensorFlow.js; write recurrentActivation: 'sigmoid', or recurrentActivation: 'hardSigmoid' if you mean that`,
  );
}

export interface MatchSummary extends Pick<WeightMatch, 'earlierModel'> {
  messages: readonly string[];
  isPoor: boolean;
  /** Frozen weights that are not read yet. They are later copied from the base model's files straight to the device. */
  referenced: readonly string[];
}

/** Whether the match is probably a mistake, because most weights are missing or a frozen weight is missing. */
export function isPoorMatch({ matched, missing, missingFrozen }: WeightMatch): boolean {
  return matched.length < missing.length || missingFrozen.length > 0;
}

export function matchMessages(fit: WeightMatch, source: string): string[] {
  const { matched, missing, missingFrozen, keptFrozen = [], unused, notes = [], origin = source } = fit;
  const total = matched.length + missing.length;
  const learning = missing.filter((name) => !missingFrozen.includes(name) && !keptFrozen.includes(name));
  const share = missing.length === 0 ? `all ${total}` : `${matched.length} of the ${total}`;
  return [
    `${isPoorMatch(fit) ? `${weightMismatchPrefix}only ` : ''}${share} weights of the model come from ${redactUrls(origin)}`,
    ...(learning.length === 0 ? [] : [`randomly initialized: ${listNames(learning)}`]),
    ...(keptFrozen.length === 0 ? [] : [`frozen as the program has initialized them: ${listNames(keptFrozen)}`]),
    ...(missingFrozen.length === 0
      ? []
      : [
          `randomly initialized and never trained, since their layers have trainable: false: ${listNames(missingFrozen)}`,
        ]),
    ...(unused.length === 0 ? [] : [`in the file, but not in the model: ${listNames(unused)}`]),
    ...(missing.length === 0 || unused.length === 0
      ? []
      : ['to load a layer from the file, give it the name that the file uses']),
    ...notes,
  ];
}

const shownNames = 6;

export function listNames(names: readonly string[]): string {
  const more = names.length - shownNames;
  return names.slice(0, shownNames).join(', ') + (more > 0 ? ` and ${more} more` : '');
}
