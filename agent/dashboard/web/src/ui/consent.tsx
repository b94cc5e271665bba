import type { CallOptions } from "@connectrpc/connect";
import { useState } from "preact/hooks";
import { errorInfo } from "@/api/errors";
import { type Finding, kindName, parseRefusal, questionsOf } from "@/model/consent";
import { Checkbox } from "./fields";
import { Notice } from "./states";
import { Message } from "./text";

const FIELD_NAME = "accept";

/** Collects a form's consent to the `planned` consequences, and to those of any refusal. */
export function useConsent(planned: Finding[]) {
  const [refused, setRefused] = useState<Finding[]>([]);
  const [answers, setAnswers] = useState<Record<string, boolean>>({});
  const questions = questionsOf([...planned, ...refused]);
  const accepted = questions.filter(({ key }) => answers[key]).map(({ kind }) => kindName(kind));
  const options: CallOptions =
    accepted.length > 0 ? { headers: { "shoal-accept": accepted.join(",") } } : {};

  return {
    /** The call options that carry the consent. */
    options,
    isMissing: accepted.length < questions.length,
    isAsked: questions.length > 0,

    /** Adds the questions of a refusal. Returns false for any other error. */
    askAbout(error: unknown): boolean {
      const found = parseRefusal(errorInfo(error).consequences ?? "");
      const isAnswerable = found.some(({ kind }) => !accepted.includes(kindName(kind)));
      if (isAnswerable) setRefused([...refused, ...found]);
      return isAnswerable;
    },

    /** Discards a refusal when the user edits the request that it was about. */
    onChange({ target }: Event) {
      const isAnswer = target instanceof HTMLInputElement && target.name === FIELD_NAME;
      if (!isAnswer && refused.length > 0) setRefused([]);
    },

    fields: questions.map(({ kind, descriptions, key }) => (
      <Notice key={kind} tone="bad">
        {descriptions.map((description) => (
          <p key={description}>
            This <Message text={description} />
          </p>
        ))}
        <Checkbox
          label={`Accept this consequence (${kindName(kind)})`}
          name={FIELD_NAME}
          checked={Boolean(answers[key])}
          onChange={() => setAnswers({ ...answers, [key]: !answers[key] })}
        />
      </Notice>
    )),
  };
}
