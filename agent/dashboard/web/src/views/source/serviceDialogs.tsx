import { useState } from "preact/hooks";
import type { Service } from "@/generated";
import { withLineEndingsOf } from "@/model/lineEndings";
import { nameOf } from "@/model/objects";
import { removeGitEnvironment, setGitEnvironment } from "@/model/source/gitEnvironment";
import {
  removeEnvironment,
  SharedVariableError,
  setEnvironment,
  setImage,
} from "@/model/source/service";
import { stackNameOf } from "@/state/cluster";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Checkbox, InputField, TextField } from "@/ui/fields";
import { propose, useReviewEdit } from "./review";

export function ImageDialog({ service }: { service: Service }) {
  const reviewEdit = useReviewEdit();
  // A deploy appends the digest to a tag.
  const current = service.spec?.task?.container?.image.replace(/@.*/, "") ?? "";
  const submit: SubmitHandler = (field) =>
    reviewEdit(stackNameOf(service), (project) =>
      setImage(propose, project, {
        service: service.shortName,
        current,
        value: field("image").trim(),
      }),
    );
  return (
    <FormDialog
      title={`Change the image of ${nameOf(service)}`}
      submitLabel="Review"
      onSubmit={submit}
    >
      <InputField
        label="Image"
        name="image"
        required
        defaultValue={current}
        hint="A name with a tag or digest, such as nginx:1.27."
      />
    </FormDialog>
  );
}

/** Changes or removes the environment variable `name`, or adds a variable if there is no name. */
export function VariableDialog({ service, name }: { service: Service; name?: string }) {
  const reviewEdit = useReviewEdit();
  const [remove, setRemove] = useState(false);
  const [sharers, setSharers] = useState<string[]>([]);
  const valueOfVariable = (key = "") =>
    service.spec?.task?.container?.env
      .find((entry) => entry.startsWith(`${key}=`))
      ?.slice(key.length + 1) ?? "";
  const submit: SubmitHandler = async (field) => {
    const key = name ?? field("name").trim();
    if (!/^[^\s=$]+$/.test(key)) throw new Error("A name cannot contain spaces, = or $");
    const { shortName } = service;
    const current = valueOfVariable(key);
    const value = withLineEndingsOf(current, field("value"));
    const change = { service: shortName, name: key, current, value };
    const removal = { service: shortName, name: key, fromAll: field("fromAll") !== "" };
    return reviewEdit(stackNameOf(service), (project, git) => {
      if (git && remove) return removeGitEnvironment(propose, git, project, removal);
      if (git) return setGitEnvironment(propose, git, project, change);
      if (remove) return removeEnvironment(propose, project, removal);
      return setEnvironment(propose, project, change);
    }).catch((error) => {
      if (error instanceof SharedVariableError) setSharers(error.others);
      throw error;
    });
  };
  return (
    <FormDialog
      title={name ? `Change ${name}` : `Add a variable to ${nameOf(service)}`}
      submitLabel="Review"
      onSubmit={submit}
    >
      {!name && <InputField label="Name" name="name" required />}
      <TextField
        label="Value"
        name="value"
        rows={3}
        disabled={remove}
        defaultValue={valueOfVariable(name)}
        hint="The container gets exactly this text. Do not add quotes."
      />
      {name && (
        <Checkbox
          label="Remove the variable"
          checked={remove}
          onChange={() => setRemove(!remove)}
        />
      )}
      {remove && sharers.length > 0 && (
        <Checkbox label={`Also remove it from ${sharers.join(", ")}`} name="fromAll" required />
      )}
    </FormDialog>
  );
}
