"""Reference numbers from transformers and PEFT, in float32 and without dropout.

reference.py fixtures [PATTERN]       rewrites fixtures/: tiny random checkpoints and their references, or those that match;
                                      run methods_reference.py and experts_reference.py afterwards
reference.py compare CASE EXPORT OUT  writes the reference of a case (JSON) to OUT, with the logits of Hayate's EXPORT
reference.py compare_all CASES FOLDER the same for each case N, with the exports FOLDER/N and FOLDER/N-merged

The inputs and the optimizer are those of fine-tune.ts.
"""

import json
import re
import shutil
import string
import sys
from pathlib import Path

import peft
import tokenizers
import torch
import transformers
from safetensors.torch import load_file, save_file

from quantized_files import dequantizing_config, quantize

# The formats of the fixtures whose files are quantized.
QUANTIZED = {"qwen3_moe-fp8": "fp8-block", "mistral3-fp8": "fp8-tensor", "qwen2-fp8": "compressed-channel", "gpt_oss-mxfp4": "mxfp4"}
OTHER_MODALITIES = r"visual|vision_\w+|multi_modal_projector|embed_vision|embed_audio"


def sines(*shape):
    return torch.arange(torch.Size(shape).numel(), dtype=torch.float64).sin().float().reshape(shape)


def batch_of(config, length=8):
    classes = torch.tensor([0, 2])
    if config.model_type in ("vit", "resnet"):
        size = getattr(config, "image_size", 224)
        return {"pixel_values": sines(2, size, size, 3).permute(0, 3, 1, 2).contiguous()}, classes
    at = torch.arange(2 * length).reshape(2, length)
    ids, labels = (1 + (at + shift) * 1009 % (config.get_text_config().vocab_size - 1) for shift in (0, 1))
    inputs = {"input_ids": ids}
    if "bert" in config.model_type:
        inputs["attention_mask"] = (at < 14).long()
    if config.model_type == "bert":
        inputs["token_type_ids"] = at // 4 % 2
    return inputs, classes if "Classification" in config.architectures[0] else labels.masked_fill(at >= 2 * length - 2, -100)


def load(name, **options):
    model_class = getattr(transformers, transformers.AutoConfig.from_pretrained(name).architectures[0])
    options.setdefault("config", dequantizing_config(name))
    # The grouped matmul of PyTorch needs aligned sizes.
    return model_class.from_pretrained(name, dtype=torch.float32, experts_implementation="eager", output_loading_info=True, **options)


def forward(model, case):
    """Runs each packed document alone, because transformers carries a recurrent state across them on CPUs."""
    length = case.get("length", 8)
    inputs, _ = batch_of(model.config, length)
    if not case.get("packed"):
        return model(**inputs).logits
    rows = zip(inputs["input_ids"], ([3, 64, 70], [1, 6, 135]))
    documents = [ids for row, starts in rows for ids in row.tensor_split(starts) if len(ids)]
    return torch.cat([model(input_ids=ids[None]).logits[0] for ids in documents]).reshape(2, length, -1)


@torch.no_grad()
def logits_of(model, case={}):
    return forward(model.eval(), case).contiguous()


def remove_bessel_correction(module, inputs, _output):
    """TensorFlow.js averages the biased variance, and PyTorch the unbiased one."""
    if module.training:
        x = inputs[0].detach()
        module.running_var.data -= module.momentum * (x.var((0, 2, 3)) - x.var((0, 2, 3), correction=0))


def load_balancing_loss(model, case):
    """That of transformers for each sample without its padding, weighted by the tokens."""
    inputs, labels = batch_of(model.config, case.get("length", 8))
    samples = [ids[mask][None] for ids, mask in zip(inputs["input_ids"], labels >= 0)]
    return sum(ids.numel() * model(ids, output_router_logits=True).aux_loss for ids in samples) / (labels >= 0).sum()


def fine_tune(case):
    model, _ = load(case["model"])
    if "targetModules" in case:
        heads = [name for name, _ in model.named_modules() if name in ("bert.pooler.dense", "classifier")]
        saved = heads or case.get("modulesToSave")
        lora = peft.LoraConfig(r=2, lora_alpha=4, target_modules=case["targetModules"], modules_to_save=saved)
        if "targetParameters" in case:
            # PEFT's all-linear would also adapt the router, or not the experts.
            linear = [name for name, module in model.named_modules() if isinstance(module, torch.nn.Linear)]
            # PEFT refuses an adapter for the out_proj of Nemotron-H's mixer.
            lora.target_modules = {name for name in linear if not re.search("lm_head|router|mixer.out_proj", name)}
            lora.target_parameters = case["targetParameters"]
        lora.exclude_modules = rf".*\.({OTHER_MODALITIES})(\..*)?"
        model = peft.get_peft_model(model, lora)
        for name, weight in model.named_parameters():
            if "lora_A" in name and ".experts." in name:
                weight.data.copy_(0.1 * sines(*weight.shape))
            elif "lora_A" in name or "lora_embedding" in name:
                weight.data.copy_(0.1 * sines(*weight.T.shape).T)
    before = logits_of(model, case)
    for module in model.modules():
        if isinstance(module, torch.nn.BatchNorm2d):
            module.train().register_forward_hook(remove_bessel_correction)
    _, labels = batch_of(model.config, case.get("length", 8))
    optimizer = torch.optim.AdamW(model.parameters(), lr=case["learningRate"], eps=case.get("epsilon", 1e-5))
    schedule = transformers.get_constant_schedule(optimizer)
    if case.get("recipe"):
        decayed = transformers.Trainer.get_decay_parameter_names(None, model)
        groups = [{"params": [weight], "weight_decay": 2.0 * (name in decayed)} for name, weight in model.named_parameters()]
        optimizer = torch.optim.AdamW(groups, lr=case["learningRate"], eps=case.get("epsilon", 1e-5))
        schedule = transformers.get_cosine_schedule_with_warmup(optimizer, 0, 3)
    losses = []
    for _ in range(3):
        loss = torch.nn.functional.cross_entropy(forward(model, case).flatten(0, -2), labels.flatten())
        if "routerAuxLossCoef" in case:
            loss = loss + case["routerAuxLossCoef"] * load_balancing_loss(model, case)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        schedule.step()
        losses.append(loss.item())
    return model, {"before": before, "losses": torch.tensor(losses), "after": logits_of(model, case)}


def load_export(case, export):
    if "targetModules" in case:
        config = dequantizing_config(f"{export}/base_config.json")
        model = peft.PeftModel.from_pretrained(load(case["model"], config=config)[0], export)
        assert set(peft.get_peft_model_state_dict(model, save_embedding_layers=False)) == set(load_file(f"{export}/adapter_model.safetensors"))
    else:
        model, problems = load(export)
        assert not any(problems.values()), problems
    return model


def compare_all(cases, folder):
    torch.set_num_threads(1)
    for at, case in enumerate(json.loads(cases)):
        base, merged = load(case["model"])[0], load_export({}, f"{folder}/{at}-merged")
        assert type(merged) is type(base)
        for name, weight in base.state_dict().items():
            if re.search(OTHER_MODALITIES, name):
                assert torch.equal(weight, merged.state_dict()[name]), name
        exports = {"exported": load_export(case, f"{folder}/{at}"), "merged": merged}
        logits = {name: logits_of(model, case) for name, model in exports.items()}
        save_file(fine_tune(case)[1] | logits, f"{folder}/{at}.safetensors")


def compare(case, export, output):
    case = json.loads(case)
    _, reference = fine_tune(case)
    model = load_export(case, export)
    if model.config.model_type in ("vit", "resnet"):
        if "targetModules" not in case:
            transformers.AutoImageProcessor.from_pretrained(export)
    else:
        ours, theirs = (transformers.AutoTokenizer.from_pretrained(name) for name in (export, case["model"]))
        assert ours.encode("A test, 12") == theirs.encode("A test, 12")
    save_file(reference | {"exported": logits_of(model)}, output)


def tiny_models():
    t = transformers
    sizes = {"hidden_size": 8, "intermediate_size": 12, "num_hidden_layers": 2, "num_attention_heads": 2}
    text = {"vocab_size": 32, "bos_token_id": 0, "eos_token_id": 0, "max_position_embeddings": 32}
    rope = {"rope_type": "llama3", "rope_theta": 50.0, "factor": 8.0, "low_freq_factor": 1.0, "high_freq_factor": 4.0}
    llama3 = {"head_dim": 8, "rope_parameters": rope | {"original_max_position_embeddings": 28}, "attention_bias": True}
    resnet = {"embedding_size": 4, "depths": [2, 1], "image_size": 16, "num_labels": 3}
    llama = t.LlamaConfig(**sizes, **text, num_key_value_heads=1, tie_word_embeddings=True)
    vit = t.ViTConfig(**sizes, image_size=16, patch_size=4, num_labels=3)
    yield from {
        "gpt2": t.GPT2LMHeadModel(t.GPT2Config(n_embd=8, n_inner=12, n_layer=2, n_head=2, **text)),
        "llama": t.LlamaForCausalLM(llama),
        "llama3": t.LlamaForCausalLM(t.LlamaConfig(**sizes, **text, **llama3, num_key_value_heads=1)).bfloat16(),
        "bert": t.BertForMaskedLM(t.BertConfig(**sizes, **text)),
        "bert-classifier": t.BertForSequenceClassification(t.BertConfig(**sizes, **text, num_labels=3)),
        "vit": t.ViTForImageClassification(vit),
        "resnet": t.ResNetForImageClassification(t.ResNetConfig(**resnet, hidden_sizes=[8, 16])),
        "resnet-basic": t.ResNetForImageClassification(t.ResNetConfig(**resnet, hidden_sizes=[4, 6], layer_type="basic")),
    }.items()
    decoder = sizes | text | {"num_key_value_heads": 1, "sliding_window": 3}
    windowed = {"use_sliding_window": True, "max_window_layers": 1}
    yarn = {"rope_type": "yarn", "rope_theta": 20.0, "factor": 4.0, "original_max_position_embeddings": 64, "beta_fast": 8}
    gemma = {"head_dim": 8, "query_pre_attn_scalar": 5, "sliding_window_pattern": 2, "rope_local_base_freq": 10.0}
    linear = {"rope_theta": 100.0, "rope_scaling": {"rope_type": "linear", "factor": 2.0}}
    qwen3 = {"head_dim": 12, "rope_parameters": yarn, "max_position_embeddings": 256, "tie_word_embeddings": True}
    yield "qwen2", t.Qwen2ForCausalLM(t.Qwen2Config(**decoder, **windowed))
    yield "qwen3", t.Qwen3ForCausalLM(t.Qwen3Config(**decoder | qwen3)).bfloat16()
    yield "mistral", t.MistralForCausalLM(t.MistralConfig(**decoder)).half()
    yield "gemma3", t.Gemma3ForCausalLM(t.Gemma3TextConfig(**decoder, **gemma, **linear))

    text |= sizes | {"num_key_value_heads": 1, "pad_token_id": 0}
    partial = {"rope_theta": 20.0, "partial_rotary_factor": 0.5}
    delta = {"linear_key_head_dim": 4, "linear_value_head_dim": 3, "linear_num_key_heads": 2, "linear_num_value_heads": 4}
    qwen = text | delta | {"head_dim": 8, "full_attention_interval": 2, "max_position_embeddings": 512}
    # Some outputs of such small heads are nearly 0, and normalizing them would amplify rounding errors.
    qwen["rms_norm_eps"] = 1e-3
    qwen["rope_parameters"] = partial | {"mrope_section": [1, 1, 0], "mrope_interleaved": True}
    vision = {"hidden_size": 8, "intermediate_size": 4, "num_hidden_layers": 1, "num_attention_heads": 2, "patch_size": 2}
    qwen_vision = vision | {"out_hidden_size": 8, "num_position_embeddings": 4, "spatial_merge_size": 1}
    yield "qwen3_5", t.Qwen3_5ForConditionalGeneration(t.Qwen3_5Config(text_config=qwen, vision_config=qwen_vision))
    yield "qwen3_5_text", t.Qwen3_5ForCausalLM(t.Qwen3_5TextConfig(**qwen, tie_word_embeddings=True))
    vision["image_size"] = 4
    config = t.Gemma3Config(text_config=decoder | gemma | linear, vision_config=vision, mm_tokens_per_image=4)
    yield "gemma3-vision", t.Gemma3ForConditionalGeneration(config)
    growing = {"original_max_position_embeddings": 4, "llama_4_scaling_beta": 0.5, "mscale": 2.0, "mscale_all_dim": 1.0}
    ministral = text | {"model_type": "ministral3", "head_dim": 8, "rope_parameters": yarn | growing | {"factor": 8.0}}
    config = t.Mistral3Config(text_config=ministral, vision_config=vision, tie_word_embeddings=False)
    yield "mistral3", t.Mistral3ForConditionalGeneration(config)
    longrope = partial | {"rope_type": "longrope", "short_factor": [1.5], "long_factor": [4.0]}
    phi = {"rope_parameters": longrope, "original_max_position_embeddings": 8, "sliding_window": 4}
    yield "phi3", t.Phi3ForCausalLM(t.Phi3Config(**text, **phi))
    yield "smollm3", t.SmolLM3ForCausalLM(t.SmolLM3Config(**text, no_rope_layer_interval=2))

    # The experts' gate_up_proj has fewer, as many and more outputs than inputs, so no layout follows from the shapes.
    top2 = {"num_experts_per_tok": 2}
    multipliers = {"embedding_multiplier": 3.0, "attention_multiplier": 0.3, "residual_multiplier": 0.6, "logits_scaling": 2.0}
    granite = text | top2 | multipliers | {"num_local_experts": 4, "intermediate_size": 4, "tie_word_embeddings": True}
    yield "granitemoe", t.GraniteMoeForCausalLM(t.GraniteMoeConfig(**granite))
    sparse = {"num_experts": 6, "moe_intermediate_size": 3, "num_hidden_layers": 3, "mlp_only_layers": [1], "head_dim": 8}
    yield "qwen3_moe", t.Qwen3MoeForCausalLM(t.Qwen3MoeConfig(**text | top2 | sparse))
    qwen |= top2 | {"num_experts": 4, "moe_intermediate_size": 5, "shared_expert_intermediate_size": 6}
    del qwen["intermediate_size"]
    yield "qwen3_5_moe", t.Qwen3_5MoeForConditionalGeneration(t.Qwen3_5MoeConfig(text_config=qwen, vision_config=qwen_vision))
    routing = {"n_routed_experts": 9, "n_group": 3, "topk_group": 2, "num_experts_per_tok": 3, "routed_scaling_factor": 2.5}
    glm = {"moe_intermediate_size": 3, "n_shared_experts": 2, "head_dim": 8, "attention_bias": True, "use_qk_norm": True}
    yield "glm4_moe", t.Glm4MoeForCausalLM(t.Glm4MoeConfig(**text, **routing, **glm))
    gemma = text | {"head_dim": 4, "global_head_dim": 16, "sliding_window": 3, "final_logit_softcapping": 2.0}
    alternating = ["sliding_attention", "full_attention"]
    small = {"num_hidden_layers": 4, "layer_types": 2 * alternating, "num_kv_shared_layers": 2, "use_double_wide_mlp": True}
    small |= {"hidden_size_per_layer_input": 3, "vocab_size_per_layer_input": 32}
    yield "gemma4", t.Gemma4ForConditionalGeneration(t.Gemma4Config(text_config=gemma | small))
    large = {"layer_types": alternating, "hidden_size_per_layer_input": 0, "attention_k_eq_v": True, "num_key_value_heads": 2}
    large |= {"num_global_key_value_heads": 1, "enable_moe_block": True, "num_experts": 4, "top_k_experts": 2}
    yield "gemma4_moe", t.Gemma4ForCausalLM(t.Gemma4TextConfig(**gemma | large, moe_intermediate_size=5))

    heads = text | {"hidden_size": 12, "intermediate_size": 10, "num_attention_heads": 6, "num_key_value_heads": 2}
    biases = {"attention_bias": True, "mlp_bias": True}
    yield "granite", t.GraniteForCausalLM(t.GraniteConfig(**heads, **multipliers, **biases, tie_word_embeddings=True))
    yield "glm4", t.Glm4ForCausalLM(t.Glm4Config(**text | {"head_dim": 12, "rope_parameters": dict(partial)}))
    qwen |= {"num_hidden_layers": 3, "intermediate_size": 7, "mlp_only_layers": [2], "norm_topk_prob": False}
    yield "qwen3_next", t.Qwen3NextForCausalLM(t.Qwen3NextConfig(**qwen | {"rope_parameters": dict(partial)}))
    unified = {"layer_types": alternating, "attention_k_eq_v": True, "num_key_value_heads": 2, "num_global_key_value_heads": 1}
    patches = {"patch_size": 1, "pooling_kernel_size": 2, "mm_embed_dim": 5, "output_proj_dims": 5, "mm_posemb_size": 3}
    config = t.Gemma4UnifiedConfig(text_config=gemma | unified, vision_config=patches, audio_config={"audio_embed_dim": 3})
    yield "gemma4_unified", t.Gemma4UnifiedForConditionalGeneration(config)
    latent = text | top2 | {"num_key_value_heads": 2, "n_routed_experts": 4, "moe_intermediate_size": 3, "kv_lora_rank": 5}
    # A large epsilon shows which normalizations ignore it. The values are smaller than the keys, and then larger.
    latent |= {"qk_nope_head_dim": 3, "qk_rope_head_dim": 4, "rms_norm_eps": 1e-2}
    flash = {"q_lora_rank": 6, "v_head_dim": 5, "attention_bias": True, "rope_parameters": {"rope_theta": 20.0}}
    yield "glm4_moe_lite", t.Glm4MoeLiteForCausalLM(t.Glm4MoeLiteConfig(**latent, **flash))
    other = {"q_lora_rank": None, "v_head_dim": 9, "rope_interleave": False, "mlp_layer_types": ["sparse", "dense"]}
    other |= {"rope_parameters": yarn | {"mscale": 2.0, "mscale_all_dim": 1.5}, "max_position_embeddings": 256}
    yield "glm4_moe_lite-yarn", t.Glm4MoeLiteForCausalLM(t.Glm4MoeLiteConfig(**latent | other))
    glimmer = {"head_dim": 6, "sliding_window": 3, "attention_bias": True, "rms_norm_eps": 1e-2, "post_norm_eps": 1e-3}
    glimmer |= {"qk_scale_factor": 1.7, "output_multiplier": 0.8, "final_logit_softcapping": 2.0}
    tower = {key: value for key, value in vision.items() if key != "image_size"} | {"pos_emb_height": 2, "pos_emb_width": 2}
    config = t.MuseGlimmerConfig(text_config=text | glimmer, vision_config=tower, out_hidden_size=32, projector_hidden_size=4)
    yield "muse_glimmer", t.MuseGlimmerForConditionalGeneration(config)

    # The limit is so low that it clamps many values.
    oss = text | top2 | {"head_dim": 4, "num_attention_heads": 4, "num_key_value_heads": 2, "sliding_window": 3, "swiglu_limit": 0.6}
    oss |= {"num_local_experts": 3, "rope_parameters": yarn | {"truncate": False}, "max_position_embeddings": 256}
    yield "gpt_oss", t.GptOssForCausalLM(t.GptOssConfig(**oss | {"intermediate_size": 5}))
    yield "gpt_oss-mxfp4", t.GptOssForCausalLM(t.GptOssConfig(**oss | {"hidden_size": 32, "intermediate_size": 96})).bfloat16()
    yield "qwen3_moe-fp8", t.Qwen3MoeForCausalLM(t.Qwen3MoeConfig(**text | top2, num_experts=3, moe_intermediate_size=12)).bfloat16()
    yield "mistral3-fp8", t.Mistral3ForConditionalGeneration(t.Mistral3Config(text_config=ministral, vision_config=vision)).bfloat16()
    yield "qwen2-fp8", t.Qwen2ForCausalLM(t.Qwen2Config(**text)).bfloat16()
    yield "mixtral", t.MixtralForCausalLM(t.MixtralConfig(**text | top2, num_local_experts=3))
    routing = {"n_routed_experts": 4, "num_experts_per_tok": 1, "norm_topk_prob": False}
    collapsed = t.Glm4MoeForCausalLM(t.Glm4MoeConfig(**text, **routing, **glm))
    collapsed.model.layers[1].mlp.gate.e_score_correction_bias[2] = 5  # All tokens go to this expert.
    yield "glm4_moe-collapsed", collapsed
    yield from tiny_mamba_models(text, multipliers)

    # The batch has no token 0, whose embedding PyTorch would not train.
    roberta = sizes | {"vocab_size": 32, "max_position_embeddings": 32, "type_vocab_size": 1, "pad_token_id": 0}
    yield "roberta", t.RobertaForMaskedLM(t.RobertaConfig(**roberta))
    yield "xlm-roberta", t.XLMRobertaForSequenceClassification(t.XLMRobertaConfig(**roberta, num_labels=3))
    distilled = {"dim": 8, "hidden_dim": 12, "n_layers": 2, "n_heads": 2, "vocab_size": 32, "max_position_embeddings": 32}
    yield "distilbert", t.DistilBertForMaskedLM(t.DistilBertConfig(**distilled))


def tiny_mamba_models(text, multipliers):
    t = transformers
    text = text | {"max_position_embeddings": 512}
    granite = text | multipliers | {"shared_intermediate_size": 5, "mamba_expand": 3, "mamba_n_heads": 6, "mamba_d_state": 5}
    sparse = {"layer_types": ["mamba", "attention"], "num_local_experts": 4, "intermediate_size": 3, "tie_word_embeddings": True}
    yield "granitemoehybrid", t.GraniteMoeHybridForCausalLM(t.GraniteMoeHybridConfig(**granite | sparse))
    dense = {"layer_types": ["mamba", "attention"], "num_local_experts": 0, "num_experts_per_tok": 0, "position_embedding_type": "rope"}
    dense |= {"mamba_n_groups": 2, "mamba_d_conv": 3, "mamba_conv_bias": False, "mamba_proj_bias": True}
    yield "granitemoehybrid-dense", t.GraniteMoeHybridForCausalLM(t.GraniteMoeHybridConfig(**granite | dense))

    nemotron = text | {"num_hidden_layers": 4, "head_dim": 6, "layer_norm_epsilon": 1e-3, "routed_scaling_factor": 2.5}
    nemotron |= {"mamba_num_heads": 6, "mamba_head_dim": 4, "n_groups": 2, "ssm_state_size": 5}
    nemotron |= {"n_routed_experts": 6, "moe_intermediate_size": 3, "moe_shared_expert_intermediate_size": 7}
    yield "nemotron_h", t.NemotronHForCausalLM(t.NemotronHConfig(**nemotron, hybrid_override_pattern="M*-E"))
    latent = {"moe_latent_size": 5, "n_group": 3, "topk_group": 2, "mlp_bias": True, "use_bias": True, "time_step_limit": (0.01, 1.0)}
    yield "nemotron_h-latent", t.NemotronHForCausalLM(t.NemotronHConfig(**nemotron, **latent, hybrid_override_pattern="M*EM"))


def fixtures(only=""):
    root = Path(__file__).parent / "fixtures"
    torch.manual_seed(0)
    for name, model in tiny_models():
        if not re.search(only, name):
            continue
        shutil.rmtree(root / name, ignore_errors=True)
        # Biases of 0 and scales of 1 would hide a swapped weight.
        for weight in model.state_dict().values():
            if weight.is_floating_point():
                weight += 0.8 * (torch.rand_like(weight) - 0.5)
        # The state of the delta rule and of Mamba-2 must outlast a chunk in some heads.
        for key, weight in model.state_dict().items():
            if key.endswith("A_log"):
                weight.copy_(torch.linspace(-6, 1, len(weight)))
        model.save_pretrained(root / name, max_shard_size="3KB" if name == "llama3" else "1GB")
        (root / name / "generation_config.json").unlink(missing_ok=True)
        if name in QUANTIZED:
            quantize(root / name, QUANTIZED[name])
    if not only:
        save_processors_and_completions(root)
    for name, case in json.loads((root.parent / "cases.json").read_text()).items():
        if not re.search(only, case["model"]):
            continue
        model, reference = fine_tune(case | {"model": root / case["model"]})
        model.save_pretrained(root / "trained", **({"save_embedding_layers": False} if "targetModules" in case else {}))
        (weights,) = (root / "trained").glob("*.safetensors")
        saved = {key: value.float() for key, value in load_file(weights).items()}
        save_file(reference | saved, root / f"{name}.reference.safetensors")
        shutil.rmtree(root / "trained")


def save_processors_and_completions(root):
    transformers.ViTImageProcessor(size={"height": 16, "width": 16}).save_pretrained(root / "vit")
    transformers.ConvNextImageProcessor(size={"shortest_edge": 16}).save_pretrained(root / "resnet")
    vocabulary = {token: index for index, token in enumerate(["<eos>", " ", *string.ascii_lowercase, *".,?-"])}
    tokenizer = tokenizers.Tokenizer(tokenizers.models.BPE(vocabulary, []))
    tokenizer.decoder = tokenizers.decoders.Fuse()
    tokenizer.save(str(root / "llama3/tokenizer.json"), pretty=False)

    def complete(prompt, model="llama3"):
        ids = torch.tensor([tokenizer.encode(prompt).ids])
        generated = load(root / model)[0].generate(ids, do_sample=False, max_new_tokens=6)[0, ids.shape[1] :]
        return {"prompt": prompt, "completion": tokenizer.decode([token for token in generated.tolist() if token != 0])}

    (root / "completions.json").write_text(json.dumps([complete("hello"), complete("a cat is")]) + "\n")
    decoders = ["qwen3_5", "gemma3-vision", "mistral3", "phi3", "smollm3"]
    (root / "completions-by-model.json").write_text(json.dumps({name: complete("hi", name) for name in decoders}) + "\n")


if __name__ == "__main__":
    {"fixtures": fixtures, "compare": compare, "compare_all": compare_all}[sys.argv[1]](*sys.argv[2:])
