import { parseOptional } from '@hayate/crds/optional-input.ts';
import { Redactor } from '@hayate/crds/redact.ts';
import { z } from 'zod';
import { earlierModelFact, type History } from '../../checkpoint/history.ts';
import type { JobIdentity } from '../../checkpoint/identity.ts';
import { formatInteger, formatMetric } from '../../format.ts';
import {
  describeJobModel,
  exportsAdapter,
  hubBaseOf,
  lineageKey,
  lineageOf,
  type PretrainedInfo,
  type PretrainedSource,
} from '../../program/pretrained.ts';
import { isCausal } from '../hugging-face/config.ts';
import { hasOwnGenerationConfig, isClassifier } from './adapter-limits.ts';
import { scoringSection } from './scoring-snippet.ts';

/*
 * Users may publish an exported model unchanged. So the model card and the training report show only base names of
 * files, without folders, buckets or hosts. The card's metadata follows https://huggingface.co/docs/hub/model-cards.
 */

export const modelCardName = 'README.md';

function fileName(location: string): string {
  const path = location.replace(/^(\w+:\/\/[^/]*)([^?#]*).*/s, '$2');
  return path.split('/').findLast((part) => part !== '') ?? '';
}

const isHubModel = (name: string) => /^\w[\w.-]*\/\w[\w.-]*$/.test(name) && !/\.(jinja2?|j2)$/.test(name);

const dataSource = z.looseObject({ path: z.string(), subset: z.string().optional(), split: z.string().optional() });
type DataSource = z.output<typeof dataSource>;

/** Parses a built-in program's `data` parameter, which is a path, a URL or JSON. */
function dataSources(setting: string): DataSource[] {
  if (!/^[[{]/.test(setting)) return [{ path: setting }];
  const given = [parseOptional(setting)].flat();
  return given.flatMap((each) => (typeof each === 'string' ? { path: each } : (dataSource.safeParse(each).data ?? [])));
}

/** `owner/name`, if the source is a dataset on the Hub. */
function hubDataset({ path, subset, split }: DataSource): string | undefined {
  return (subset ?? split) === undefined ? /^hf:\/\/datasets\/([\w.-]+\/[\w.-]+)/.exec(path)?.[1] : path;
}

function publicSetting(name: string, value: string): string {
  if (name === 'model' || name === 'chatTemplate') return isHubModel(value) ? value : fileName(value);
  if (name !== 'data' && name !== 'validationData') return value;
  const describe = (source: DataSource) => {
    const { path, ...options } = source;
    const shown = hubDataset(source) === undefined ? fileName(path) : path;
    return Object.keys(options).length === 0 ? shown : `${shown} ${JSON.stringify(options)}`;
  };
  return dataSources(value).map(describe).join(', ');
}

function describeSource({ name, commit, ...origin }: PretrainedSource): string {
  if (origin.job !== undefined) return describeJobModel(origin);
  return commit === undefined ? fileName(name) : `${name} at commit ${commit}`;
}

/** The digests by which a resumed job would notice other data. */
function dataDigests(identity: JobIdentity | undefined): Record<string, string> {
  const { aspects = {}, dataPlan } = identity ?? {};
  const digestOf = (dataset: 'data' | 'validation') => {
    const ofSamples = ['Files', 'Inputs', 'Targets'].map((part) => aspects[dataset + part]);
    return aspects[`${dataset}Rows`] || ofSamples.filter(Boolean).join(' ');
  };
  const digests = {
    'digest of each data source': dataPlan?.sourceDigests?.join(', ') ?? '',
    'digest of the training data': digestOf('data'),
    'digest of the validation data': digestOf('validation'),
  };
  return Object.fromEntries(Object.entries(digests).filter(([, digest]) => digest !== ''));
}

/** The recipe has only the settings of the last attempt, but whatever trained before it has shaped the weights too. */
function earlierLossySettings(pretrained: PretrainedInfo | undefined, history: History | undefined) {
  const { source, config = {} } = pretrained ?? {};
  const earlierJob = source?.job ?? source?.adapter?.job ?? history?.recipe?.[earlierModelFact];
  const hasEarlierStage = earlierJob !== undefined || config[lineageKey] !== undefined;
  // A stage may have been lossy without passing that on, for example if an older version has exported it.
  const ofStages = lineageOf(config).lossySettings?.join(', ') ?? 'see the records of those stages';
  const ofAttempts = history?.earlierLossySettings?.join(', ');
  return {
    ...(ofAttempts && { 'lossy settings of earlier attempts': ofAttempts }),
    ...(hasEarlierStage && { 'lossy settings of earlier stages': ofStages }),
  };
}

/** Returns a run's base model, adapter and settings as a name-value record. Secrets and file locations are removed. */
export function publicRecipe(
  pretrained: PretrainedInfo | undefined,
  history: History | undefined,
  identity: JobIdentity | undefined,
) {
  const { source, adapterConfig: adapter } = pretrained ?? {};
  const rank = String(adapter?.['r']);
  const alpha = String(adapter?.['lora_alpha']);
  const dropout = String(adapter?.['lora_dropout']);
  // The prompts do not affect training, and are often copied from the data.
  const { prompts: _, ...recipe } = history?.recipe ?? {};
  const settings = Object.entries(recipe).map(([name, value]) => [name, publicSetting(name, value)] as const);
  return new Redactor(process.env).value<Record<string, string>>({
    ...(source && { 'base model': describeSource(source) }),
    ...(source?.license && { 'license of the base model': source.license.name ?? source.license.id }),
    ...(source?.adapter && { 'initial adapter': describeSource(source.adapter) }),
    ...(adapter && { adapter: `LoRA of rank ${rank}, with alpha ${alpha} and dropout ${dropout}` }),
    ...Object.fromEntries(settings),
    ...earlierLossySettings(pretrained, history),
    ...dataDigests(identity),
  });
}

/** The README.md of an export: its base model, data, settings and final metrics. */
export function modelCard(
  pretrained: PretrainedInfo,
  history: History | undefined,
  { merge = false, identity }: { merge?: boolean | undefined; identity?: JobIdentity | undefined } = {},
): string {
  const isAdapter = exportsAdapter(pretrained) && !merge;
  const recipe = publicRecipe(pretrained, history, identity);
  // An adapter may have been trained on top of another job's export rather than on a model from the Hub. Such an
  // adapter does not fit the original Hub model, so omit `base_model` in that case.
  const fitsHubModel = !isAdapter || pretrained.source?.commit !== undefined;
  const base = fitsHubModel ? hubBaseOf(pretrained)?.name : undefined;
  const metadata = {
    library_name: isAdapter ? 'peft' : 'transformers',
    // Only the user can choose this model's own `license`.
    base_model_license: pretrained.source?.license?.id,
    base_model_license_name: pretrained.source?.license?.name,
    pipeline_tag: pipelineTag(pretrained),
    base_model: base,
    base_model_relation: base && (isAdapter ? 'adapter' : 'finetune'),
    datasets: hubDatasets(history?.recipe?.['data'] ?? ''),
    tags: ['hayate', ...(pretrained.adapterConfig === undefined ? [] : ['lora'])],
  };
  // Write the YAML front matter with JSON.stringify, since JSON values are valid YAML.
  const frontMatter = Object.entries(metadata).flatMap(([key, value]) =>
    value === undefined ? [] : [`${key}: ${JSON.stringify(value)}`],
  );
  const kind = isAdapter ? 'A LoRA adapter for' : 'A fine-tuned version of';
  const origin = base ?? recipe['base model'] ?? 'a randomly initialized model';
  const hasTokenRows = pretrained.adapterConfig?.['trainable_token_indices'] !== undefined;
  const sections = [
    ['---', ...frontMatter, '---'].join('\n'),
    `# ${history?.job ?? 'Model'}`,
    `${kind} ${origin}, trained with Hayate${durationText(history)}.`,
    ...(isAdapter ? [baseConfigNote] : []),
    ...(isAdapter && hasTokenRows ? [tokenRowsNote] : []),
    ...(isAdapter && isClassifier(pretrained) ? [classNamesNote] : []),
    ...(isAdapter && hasOwnGenerationConfig(pretrained) ? [stopTokensNote] : []),
    ...(pretrained.scoredInputs ? scoringSection(pretrained.scoredInputs, isAdapter) : []),
    ...resultSection(history),
    '## Data and settings',
    table(['setting', 'value'], Object.entries(recipe)),
  ];
  return `${sections.join('\n\n')}\n`;
}

const baseConfigNote =
  'base_config.json is the config that the base model had during training. PEFT does not read it. If the job ' +
  'overrode settings or labels, pass that file as `config` when you load the base model.';

const tokenRowsNote =
  '**This adapter needs PEFT 0.15.0 or newer,** because it has trained token rows (`trainable_token_indices`). Older ' +
  'versions load the adapter without these rows, and vLLM is reported to refuse such adapters. The result of ' +
  '`hayate export --merge` has neither problem.';

const classNamesNote =
  "**Do not pass this adapter to `pipeline` by its name.** The pipeline would give the base model's class names to " +
  "this model's predictions. Load the base model with base_config.json, or use the result of `hayate export --merge`.";

const stopTokensNote =
  '**This adapter stops at other tokens than its base model.** generation_config.json lists them, but PEFT does not ' +
  'read that file. After loading `model` with `PeftModel` or `AutoPeftModelForCausalLM`, import `GenerationConfig` ' +
  'from `transformers`, and set `model.get_base_model().generation_config = GenerationConfig.from_pretrained(FOLDER)`, ' +
  'where FOLDER holds this adapter. Otherwise the model may go on writing after its answer. Do not pass ' +
  '`eos_token_id=tokenizer.eos_token_id` to `generate`, because that argument overrides these stop tokens, so that the ' +
  'model does not stop.';

function pipelineTag({ config, isBackbone, files }: PretrainedInfo): string {
  const className = String(config['architectures']);
  if (isBackbone)
    return 'preprocessor_config.json' in files && !('tokenizer.json' in files)
      ? 'image-feature-extraction'
      : 'feature-extraction';
  if (isCausal(className)) return 'text-generation';
  if (className.endsWith('ImageClassification')) return 'image-classification';
  return className.endsWith('Classification') ? 'text-classification' : 'fill-mask';
}

function hubDatasets(data: string): string[] | undefined {
  const unique = [...new Set(dataSources(data).flatMap((source) => hubDataset(source) ?? []))];
  return unique.length === 0 ? undefined : unique;
}

function durationText(history: History | undefined): string {
  const steps = history?.spans.at(-1)?.step;
  if (history === undefined || steps === undefined) return '';
  return ` for ${formatInteger(steps)} steps with a batch size of ${formatInteger(history.globalBatchSize)}`;
}

function resultSection(history: History | undefined): string[] {
  const loss = history?.spans.at(-1)?.loss;
  const validation = history?.validations.at(-1);
  const rows = Object.entries(validation?.metrics ?? {}).map(([name, value]) => [
    `validation ${name} after step ${validation!.step}`,
    formatMetric(name, value),
  ]);
  if (loss !== undefined) rows.push(['training loss', formatMetric('loss', loss)]);
  return rows.length === 0 ? [] : ['## Results', table(['metric', 'value'], rows)];
}

function table(header: readonly string[], rows: readonly (readonly string[])[]): string {
  const cell = (text: string) => text.replaceAll(/[\\|<*_`[]/g, '\\$&').replaceAll(/\s+/g, ' ');
  const lines = [header, header.map(() => '---'), ...rows];
  return lines.map((line) => `| ${line.map(cell).join(' | ')} |`).join('\n');
}
