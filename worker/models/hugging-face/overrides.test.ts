import assert from 'node:assert/strict';
import { fromPretrained } from './from-pretrained.ts';
import { withOverrides } from './overrides.ts';
import { fixture } from './testing/fine-tune.ts';

// stages.test.ts compares the logits with those of transformers.
describe('an override of config.json', () => {
  const linear = { rope_type: 'linear', factor: 2 };

  it('replaces the scaling of an old config in the new spelling', () => {
    const old = { rope_theta: 50, rope_scaling: { type: 'yarn', factor: 4 } };
    assert.deepEqual(withOverrides(old, { rope_parameters: linear }), { rope_theta: 50, rope_parameters: linear });
    assert.deepEqual(withOverrides(old, { rope_scaling: null }), { rope_theta: 50, rope_scaling: null });
  });

  it("reaches a multimodal model's parameters, and keeps those that are not about scaling", () => {
    const kept = { rope_theta: 50, partial_rotary_factor: 0.5, mrope_section: [1, 1] };
    const json = { model_type: 'qwen3_5', text_config: { rope_parameters: { rope_type: 'default', ...kept } } };
    const expected = { model_type: 'qwen3_5', text_config: { rope_parameters: { ...kept, ...linear } } };
    assert.deepEqual(withOverrides(json, { rope_scaling: linear }), expected);
  });

  it("also changes Phi's length of pretraining, which takes precedence", () => {
    const rope_scaling = { ...linear, original_max_position_embeddings: 8 };
    const json = withOverrides({ original_max_position_embeddings: 4096 }, { rope_scaling });
    assert.equal(json['original_max_position_embeddings'], 8);
  });

  for (const [model, config, message] of [
    ['qwen3', { sliding_window: 4 }, /sliding_window has no effect, because use_sliding_window is false/],
    ['qwen3', { use_sliding_window: true }, /use_sliding_window has no effect, because layer_types takes precedence/],
    ['gemma3', { sliding_window_pattern: 3 }, /sliding_window_pattern has no effect, because layer_types/],
    ['gemma3', { hidden_act: 'relu' }, /hidden_act has no effect, because this model reads hidden_activation/],
    ['llama', { pretraining_tp: 2 }, /pretraining_tp has no effect, because llama does not read it/],
    ['llama3', { rope_scaling: 'yarn' }, /rope_parameters: .* is not supported/],
    ['llama3', { rope_local_base_freq: 3 }, /rope_local_base_freq in config.json is not supported/],
  ] as const)
    it(`is refused as ${JSON.stringify(config)} of ${model}`, () =>
      assert.rejects(fromPretrained(fixture(model), { config }), message));
});
