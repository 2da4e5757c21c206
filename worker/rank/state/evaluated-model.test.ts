import assert from 'node:assert/strict';
import { lowestSeenHash } from './evaluated-model.ts';

describe('the lowest hash that an evaluated model has seen of the scored data', () => {
  const record = { trainedData: { whole: 0, split: 0.125, wide: 0.375 }, lowestTrainedHash: 0 };
  const heldOut = (digests: string[], hashes = [0.0625, 0.25]) => ({
    digests,
    validatedHashes: Float64Array.from(hashes),
  });

  it('is none if the model has trained on other data', () => {
    assert.equal(lowestSeenHash(record, heldOut(['new'])), 1);
    assert.equal(lowestSeenHash({}, heldOut(['new'])), 1);
  });

  it('is that of the scored sources, whatever else the model has trained on', () => {
    assert.equal(lowestSeenHash(record, heldOut(['wide', 'new'])), 0.375);
    assert.equal(lowestSeenHash(record, heldOut(['wide', 'split'])), 0.125);
    assert.equal(lowestSeenHash(record, heldOut(['whole'])), 0);
  });

  it('is known for a source that has changed, if it still has the trained row with the lowest hash', () => {
    assert.equal(lowestSeenHash(record, heldOut(['grown'], [0.0625, 0.125, 0.25])), 0.125);
  });

  it('is that of a stage that has not recorded its data', () => {
    assert.equal(lowestSeenHash({ lowestTrainedHash: 0.1 }, heldOut(['new'])), 0.1);
    assert.equal(lowestSeenHash({ trainedData: { wide: 0.375 }, lowestTrainedHash: 0.1 }, heldOut(['new'])), 0.1);
  });
});
