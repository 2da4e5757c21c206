import { cases, fixture, programOf } from '../../../worker/hugging-face/testing/fine-tune.ts';

export default (await programOf({ ...cases['qwen3_5-packed']!, model: fixture('qwen3_5') })).program;
