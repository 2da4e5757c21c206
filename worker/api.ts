// Entry point of the `hayate` package: the API of training programs. Nothing inside the worker imports it.
/// <reference types="node" preserve="true" />

export { type TextDatasetOptions, textDataset } from './data/corpus/text-dataset.ts';
export { type TokenDatasetOptions, tokenDataset } from './data/corpus/token-dataset.ts';
export { type CsvOptions, csvDataset } from './data/csv/csv-dataset.ts';
export { type ImageFolderOptions, imageFolder } from './data/image/folder.ts';
export { decodeImage } from './data/image/pipeline.ts';
export { transforms } from './data/image/transforms.ts';
export { randomSplit } from './data/random-split.ts';
export { SampleError } from './data/sample-error.ts';
export { type ParquetDatasetOptions, parquetDataset } from './data/shards/parquet-dataset.ts';
export { type WebDatasetOptions, webDataset } from './data/shards/web-dataset.ts';
export { loadTokenizer } from './data/tokenizer/tokenizer.ts';
export { type LoadedModel, loadModel } from './models/files/load-model.ts';
export {
  type Architecture,
  type Backbone,
  defineArchitecture,
} from './models/hugging-face/architectures/architecture.ts';
export { decoder, decoderConfig, gatedMlp, selfAttention } from './models/hugging-face/architectures/decoder.ts';
export { loadBalancingConfig, mixtureOfExperts } from './models/hugging-face/architectures/experts.ts';
export type { Modules } from './models/hugging-face/architectures/modules.ts';
export { type BuildOptions, fromConfig } from './models/hugging-face/build-model.ts';
export { fromPretrained, type PretrainedOptions } from './models/hugging-face/from-pretrained.ts';
export type { CallbackContext, Callbacks, MetricsReport } from './program/callbacks.ts';
export * from './program/define.ts';
export * from './program/layers.ts';
