import { ProgramError, textOf } from '../../errors/program-error.ts';
import { quoted } from '../../format.ts';
import type { Tokenizer } from '../../program/tokenizer.ts';
import { type DataFile, type DataFiles, type FileOptions, openFiles, optionsFor } from '../files/files.ts';
import { textExtensions } from '../files/rows.ts';
import { nameOf, registerInput } from '../opened-inputs.ts';
import { rejectUnknownOptions } from '../samples.ts';
import { addSummary, dataScope, sharedAcrossThreads } from '../scope.ts';
import { loadTokenizer, sourceOf } from '../tokenizer/tokenizer.ts';
import { type Corpus, loadCorpus, usesChatTemplate } from './corpus.ts';
import { type DocumentOptions, type Layout, type SourceOptions, standardColumns, textFormats } from './documents.ts';
import type { EncodeSettings } from './encode.ts';
import { concatenatedSamples, packedSamples, paddedSamples } from './samples.ts';
import { checkCount, type PackedDataset, type SequenceDataset } from './sequence.ts';

export interface TextDatasetOptions extends DocumentOptions, FileOptions {
  /** Path or URL of a `tokenizer.json`, or a loaded tokenizer. */
  tokenizer: string | URL | Tokenizer;
  /** Tokens per sample. */
  sequenceLength: number;
  /**
   * How rows become samples. `best-fit` fills each sample with whole rows, and needs a model built with `packed: true`.
   * `true` concatenates plain-text rows, so tokens can attend to earlier rows. `false` pads each row. Default: true if
   * all rows are plain text, and otherwise false.
   */
  packing?: boolean | 'best-fit';
  /** With `best-fit`, the maximum number of rows per sample. Pass the same value to the model. Default: no limit. */
  maxDocuments?: number;
  /** Jinja source that renders chats, and also prompts that are strings. Default: the model's template, for chats. */
  chatTemplate?: string | undefined;
  /** Whether the loss covers only the assistant's turns of a chat. Default: true. */
  assistantOnlyLoss?: boolean;
  /** The token to append to each text or completion. Default: the pretrained model's EOS token, if there is one. */
  eosToken?: string;
  /** Pads `x`. Default: the token with id 0. */
  padToken?: string;
}

const optionNames = [
  'tokenizer',
  'sequenceLength',
  'packing',
  'maxDocuments',
  'chatTemplate',
  'assistantOnlyLoss',
  'eosToken',
  'padToken',
  'format',
  'column',
  'promptColumn',
  'columns',
  'sampleBy',
  'headers',
];

/**
 * Tokenizes text, prompts with completions, or chats for next-token prediction, like TRL's `SFTTrainer` for PyTorch.
 * Reads `.txt`, JSONL, JSON, CSV and Parquet files. `x` holds `sequenceLength` token ids. `y` holds the next token at
 * each position, or -100 where the loss ignores it. With `packing: 'best-fit'`, `x` is `{ input_ids, position_ids }`.
 * @throws ProgramError if a file is missing, a row is invalid, the chat template is unusable, or no row is left
 * @example
 * const data = () => textDataset('/data/train.jsonl', { tokenizer: '/data/tokenizer.json', sequenceLength: 256 });
 */
export async function textDataset<Options extends TextDatasetOptions>(
  dataFiles: DataFiles,
  options: Options,
): Promise<Options extends { packing: 'best-fit' } ? PackedDataset : SequenceDataset> {
  if (!isLocation(options?.tokenizer) && typeof options?.tokenizer?.encode !== 'function')
    throw new ProgramError('badOption', 'textDataset needs the option tokenizer: the path or URL of a tokenizer.json');
  rejectUnknownOptions('textDataset', options, optionNames);
  const {
    sequenceLength,
    packing: givenPacking,
    maxDocuments,
    padToken,
    ...corpusOptions
  }: TextDatasetOptions = options;
  checkCount('sequenceLength', sequenceLength);
  checkCount('maxDocuments', maxDocuments ?? 1);
  checkChoice('packing', givenPacking, [true, false, 'best-fit']);
  checkChoice('sampleBy', options.sampleBy, ['line', 'document']);
  checkChoice('format', options.format, textFormats);
  for (const column of Object.keys(options.columns ?? {})) checkChoice('a key of columns', column, standardColumns);
  const appliesTemplate = options.chatTemplate !== undefined;
  const files = await openFiles(dataFiles, textExtensions, options);
  const { corpus, tokenizer } = await openCorpus(files, { ...corpusOptions, appliesTemplate });
  refuseUnclearColumns(corpus, false);
  const name = nameOf(files[0]!.name) + (files.length > 1 ? ` and ${files.length - 1} more` : '');
  if (options.chatTemplate === undefined && usesChatTemplate(corpus)) dataScope().hasChats = true;
  const isText = corpus.formats.join() === 'text';
  const packing = givenPacking ?? isText;
  if (packing === true && !isText)
    throw new ProgramError('badOption', "prompts and chats cannot be concatenated; set packing to 'best-fit' or false");
  const padId = padToken === undefined ? 0 : tokenizer.tokenToId(padToken);
  const joinedSamples = packing === 'best-fit' ? packedSamples : concatenatedSamples;
  const samplesOf = packing ? joinedSamples : paddedSamples;
  return samplesOf(corpus, { name, tokenizer, sequenceLength, padId, maxDocuments }) as never;
}

function checkChoice(option: string, value: unknown, choices: readonly unknown[]): void {
  if (value !== undefined && !choices.includes(value))
    throw new ProgramError('badOption', `${option} must be one of ${choices.join(', ')}, not ${textOf(value)}`);
}

function summarizeEndMarkers({ missingEndMarkers = [] }: Tokenizer): void {
  for (const { marker, replacement } of missingEndMarkers) {
    const problem = `chatTemplate ends an answer with ${quoted(marker)}, which the tokenizer lacks`;
    if (replacement !== undefined) {
      addSummary(`${problem}, so ${quoted(replacement)} replaces it in the template, also in the export`);
      continue;
    }
    const advice = "write the model's EOS token in its place in the template, or list it in addedTokens";
    addSummary(problem, `${problem}, so the model learns to write it as text; ${advice}`);
  }
}

const isLocation = (value: unknown) => typeof value === 'string' || value instanceof URL;

export type CorpusOptions = Omit<
  TextDatasetOptions,
  'sequenceLength' | 'packing' | 'maxDocuments' | 'padToken' | 'format'
> &
  SourceOptions &
  Pick<EncodeSettings, 'knownLabels'>;

/** Tokenizes the files at most once per rank. */
export async function openCorpus(
  files: readonly DataFile[],
  options: CorpusOptions,
): Promise<{ corpus: Corpus; tokenizer: Tokenizer }> {
  const {
    tokenizer: given,
    chatTemplate,
    assistantOnlyLoss = true,
    eosToken,
    headers: _,
    layout,
    knownLabels,
    ...source
  } = options;
  const tokenizer = isLocation(given) ? await loadTokenizer(given, optionsFor(given, files, options)) : given;
  for (const { name, instead, exported } of sourceOf(tokenizer)?.ignored ?? []) {
    const message = `the tokenizer's setting ${name} is ignored${exported ? ', and changed in the export' : ''}`;
    addSummary(message, `${message}: ${instead}`);
  }
  if (chatTemplate === undefined) summarizeEndMarkers(tokenizer);
  const eosId = eosToken === undefined ? tokenizer.eosTokenId : tokenizer.tokenToId(eosToken);
  const settings = {
    ...(eosId !== undefined && { eosTokenId: eosId }),
    stopTokenIds: tokenizer.stopTokenIds ?? [],
    vocabSize: tokenizer.vocabSize,
    chatTemplate: chatTemplate ?? tokenizer.chatTemplate,
    specialTokens: { ...(eosId !== undefined && { eos_token: tokenizer.decode([eosId]) }), ...tokenizer.specialTokens },
    assistantOnlyLoss,
    knownLabels,
  };
  const key = JSON.stringify(['corpus', files.map(({ name }) => name), options]);
  const corpus = await sharedAcrossThreads(key, async () => {
    // The layout is part of the cache's key, so a job that resumes passes it only if it makes a difference.
    const found = await loadCorpus({ files, tokenizer, settings, options: source });
    const isAsBefore = (before: Layout) =>
      found.formats.every((format) => before.formats.includes(format)) && (found.hasChats || !before.hasChats);
    if (layout === undefined || isAsBefore(layout)) return found;
    return await loadCorpus({ files, tokenizer, settings, options: { ...source, layout } });
  });
  registerInput('files', () => [corpus.ends.length, corpus.checksum]);
  return { corpus: { ...corpus, contextLength: tokenizer.contextLength }, tokenizer };
}

/** Throws ProgramError if a column has two meanings. The advice is a line of a manifest, or else of a program. */
export function refuseUnclearColumns({ fileWithFlags, unaskedColumn: column }: Corpus, isBuiltin: boolean): void {
  const refuse = (name: string, problem: string, using: string, ignoring: string) => {
    const lines = `${using}, set columns: { ${name}: ${isBuiltin ? name : `'${name}'`} }, and ${ignoring}, columns: { ${name}: false }`;
    return new ProgramError(
      'badData',
      `column ${name} ${problem}; ${lines}${isBuiltin ? ', as in data: { path, columns }' : ''}`,
    );
  };
  if (fileWithFlags !== undefined) {
    const problem = `of ${fileWithFlags} has only true and false, or 1 and 0, so it may mark the rows to train, or mean something else`;
    throw refuse('label', problem, 'to train only the rows with true or 1', 'to train all rows');
  }
  if (column === undefined) return;
  const problem =
    "may be the model's reasoning or an annotator's note, and the model has no chat template with a place for reasoning";
  throw refuse(column, problem, 'to train it in <think> tags before the answer', 'to train only the answer');
}
