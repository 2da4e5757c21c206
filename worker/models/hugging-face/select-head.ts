import { applyLayers, lastTokenPooling, type SymbolicTensor } from '../../program/layers.ts';
import type { Backbone, Task } from './architectures/architecture.ts';
import type { Modules } from './architectures/modules.ts';
import { isCausal, type Json, modelError, type ParsedConfig } from './config.ts';

/* Decides which head a model gets, and adds it to the backbone that the architecture builds. */

export type Head =
  | { kind: 'languageModel' | 'none'; className: string; labels?: undefined }
  | { kind: 'classifier'; className: string; labels: readonly string[] };

type Family = Pick<ParsedConfig, 'architecture' | 'multimodal'>;

/** Returns the classes that transformers has for a family, such as `LlamaForCausalLM` and `LlamaModel`. */
export function classesOfFamily({ architecture, multimodal }: Family) {
  const { languageModel, classifier } = multimodal
    ? { languageModel: multimodal.className, classifier: multimodal.hasClassifier ? undefined : (false as const) }
    : architecture.classes;
  const name = String(languageModel ?? classifier).replace(/(For[A-Z]\w+|LMHeadModel)$/, '');
  const family = !multimodal && architecture.modelType.endsWith('_text') ? `${name}Text` : name;
  const isDecoder = isCausal(languageModel ?? '');
  const derived = isDecoder && `${family}ForSequenceClassification`;
  return { languageModel, classifier: (classifier ?? derived) || undefined, backbone: `${family}Model`, isDecoder };
}

/** Whether config.json describes a classifier of texts, whose head has been trained. */
export const isTextClassifier = ({ architectures }: Json) =>
  String(architectures).endsWith('ForSequenceClassification');

/** The names of a classifier's outputs in config.json, or the placeholders that transformers gives them. */
export function labelsOfConfig({ id2label, num_labels: length = 2 }: Json): string[] {
  return Object.values(id2label ?? Array.from({ length: Number(length) }, (_, at) => `LABEL_${at}`)).map(String);
}

/** @throws ProgramError if the family has no such head */
export function selectHead(
  config: ParsedConfig,
  options: { labels?: readonly string[] | undefined; head?: 'none' | 'new' | undefined },
): Head {
  const { name, settings } = config;
  const { labels } = options;
  const { languageModel, classifier, backbone } = classesOfFamily(config);
  if (options.head === 'none') {
    if (labels !== undefined) throw modelError(name, 'a model without a head has no labels; remove labels or head');
    return { kind: 'none', className: backbone };
  }
  if (labels !== undefined) {
    if (classifier === undefined)
      throw modelError(name, `${languageModel} has no classifier in transformers; remove labels`);
    return { kind: 'classifier', className: classifier, labels };
  }
  const [className = languageModel ?? classifier!] = settings.architectures;
  if (className === languageModel) return { kind: 'languageModel', className };
  if (className === classifier) return { kind: 'classifier', className, labels: labelsOfConfig(settings) };
  const advice = classifier === undefined ? `use a ${languageModel}` : `set labels to load it as ${classifier}`;
  throw modelError(name, `the architecture ${className} is not supported; ${advice}, or set head: 'none'`);
}

interface Pooling {
  padTokenId: number | undefined;
  /** The model's `position_ids`, if its sequences are packed. */
  positions: SymbolicTensor | undefined;
  maxDocuments: number | undefined;
}

/**
 * Runs an architecture's `build`.
 * @throws ProgramError if the architecture cannot have `head`, or does not return it
 */
export function buildWithHead(
  nn: Modules,
  config: ParsedConfig,
  head: Head,
  task: Omit<Task, 'withHead'>,
  pooling: Pooling,
) {
  const { name, architecture, settings } = config;
  const modulesOf = ({ inputs, languageModelHead, classifierHead }: Backbone) => {
    if (head.kind === 'classifier') {
      const numLabels = head.labels.length;
      return classifierHead?.(numLabels) ?? lastTokenHead(nn, name, [inputs].flat()[0]!, numLabels, pooling);
    }
    return head.kind === 'none' ? [] : languageModelHead?.();
  };
  let sharedOutputs: SymbolicTensor | undefined;
  const withHead: Task['withHead'] = (backbone) => {
    const modules = modulesOf(backbone);
    if (modules === undefined) throw modelError(name, `${head.className} needs a languageModelHead; add it in build`);
    sharedOutputs = applyLayers(backbone.hiddenStates, ...modules);
    return { inputs: backbone.inputs, outputs: sharedOutputs };
  };
  const built = architecture.build(nn, settings, { ...task, withHead });
  if (built.outputs === sharedOutputs) return built;
  const advice = 'return the result of decoder or task.withHead from its build, and change the logits in afterHead';
  throw modelError(name, `the architecture ${architecture.modelType} makes its own outputs; ${advice}`);
}

function lastTokenHead(nn: Modules, model: string, ids: SymbolicTensor, numLabels: number, pooling: Pooling) {
  const { padTokenId, positions, maxDocuments } = pooling;
  if (padTokenId === undefined)
    throw modelError(model, 'a classifier must tell its last token from the padding; set pad_token_id in config');
  if (positions !== undefined && maxDocuments === undefined)
    throw modelError(model, 'a packed classifier has an output for each document; set maxDocuments');
  const layer = lastTokenPooling({ padTokenId, ...(positions && { maxDocuments }) });
  const pool = (x: SymbolicTensor) => applyLayers([x, ids, positions ?? []].flat(), layer);
  return [pool, nn.head('score', numLabels, { useBias: false })];
}
