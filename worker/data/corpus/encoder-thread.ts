import { workerData } from 'node:worker_threads';
import { serveCalls } from '../../io/thread-calls.ts';
import { parseTokenizer } from '../tokenizer/tokenizer.ts';
import { Encoder } from './encode.ts';
import { type EncodeRequest, type EncoderSetup, encodeRows } from './encoder-pool.ts';

const { source, settings } = workerData as EncoderSetup;
const encoder = new Encoder(await parseTokenizer('tokenizer.json', source.text, source.config), settings);
serveCalls((request: EncodeRequest) => encodeRows(encoder, request));
