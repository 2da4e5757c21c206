import assert from 'node:assert/strict';
import { configVariable } from '@hayate/crds/worker-config.ts';
import { createScope, withScope } from '../data/scope.ts';
import { DataUnavailableError } from '../errors/data-unavailable.ts';
import { fixture } from '../models/hugging-face/testing/fine-tune.ts';
import { textData, textParameters } from './text.ts';

describe('the shape of text data that is unavailable', () => {
  function describeWith(env: Record<string, string>) {
    const data = textData({
      corpusOptions: () => Promise.reject(new DataUnavailableError('HTTP 429', {})),
      isPacked: () => true,
      samples: () => assert.fail(),
    });
    const parameters = textParameters.parse({ model: fixture('llama3'), data: 'a.txt', sequenceLength: 8 });
    const scope = createScope();
    return withScope({ ...scope, host: { ...scope.host, env } }, () => data.describe(parameters));
  }

  it('is assumed outside a job', async () => {
    assert.deepEqual(await describeWith({}), { shape: { sequenceLength: 8 } });
  });

  it('is not assumed by a worker, whose model would differ from that of the other ranks', async () => {
    await assert.rejects(describeWith({ [configVariable]: '{}' }), DataUnavailableError);
  });
});
