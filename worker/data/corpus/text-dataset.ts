import { ProgramError, textOf } from '../../errors/program-error.ts';
import { formatCount, quoted } from '../../format.ts';
import type { Tokenizer } from '../../program/tokenizer.ts';
import { newReadings } from '../chat/remarks.ts';
import { type DataFiles, type FileOptions, type FileRole, openFiles, optionsFor } from '../files/files.ts';
import { textExtensions } from '../files/rows.ts';
import { nameOf, registerInput } from '../opened-inputs.ts';
import { rejectUnknownOptions } from '../samples.ts';
import { addSummary, dataScope, noteNewDefault, sharedAcrossThreads } from '../scope.ts';
import { loadTokenizer, sourceOf } from '../tokenizer/tokenizer.ts';
import { type Corpus, loadCorpus, usesChatTemplate } from './corpus.ts';
import { type DocumentOptions, type RowFormat, standardColumns, textFormats } from './documents.ts';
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
  const { corpus, tokenizer, name } = await openCorpus(dataFiles, { ...corpusOptions, appliesTemplate });
  if (options.chatTemplate === undefined && usesChatTemplate(corpus)) dataScope().text = { hasChats: true };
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

/** Tokenizes the files at most once per rank. The returned `name` describes the files, for use in error messages. */
export async function openCorpus(
  dataFiles: DataFiles,
  options: Omit<TextDatasetOptions, 'sequenceLength' | 'packing' | 'maxDocuments' | 'padToken' | 'format'> & RowFormat,
  role: FileRole = {},
): Promise<{ corpus: Corpus; tokenizer: Tokenizer; name: string; files: string[] }> {
  const { tokenizer: given, chatTemplate, assistantOnlyLoss = true, eosToken, headers: _, ...columns } = options;
  const files = await openFiles(dataFiles, textExtensions, options, role);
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
  };
  const key = JSON.stringify(['textDataset', dataFiles, options, role.heldOut]);
  const corpus = await sharedAcrossThreads(key, () => loadCorpus({ files, tokenizer, settings, columns }));
  registerInput('files', () => [corpus.ends.length, corpus.checksum]);
  for (const [remark, rows] of Object.entries(corpus.remarks))
    if (newReadings.has(remark))
      noteNewDefault(`the data has ${formatCount(rows, 'row')} ${remark}`, newReadings.get(remark));
  const others = files.length > 1 ? ` and ${files.length - 1} more` : '';
  return { corpus, tokenizer, name: nameOf(files[0]!.name) + others, files: files.map(({ name }) => name) };
}
