import { SearchIcon } from "lucide-preact";
import type { ComponentChildren, ComponentProps } from "preact";
import { useId } from "preact/hooks";
import { useSearchParams } from "wouter-preact";
import { navigate } from "wouter-preact/use-browser-location";

interface FieldProps {
  label: string;
  hint?: string;
}

interface ControlAttributes {
  id: string;
  "aria-describedby"?: string;
}

function Field({
  label,
  hint,
  control,
}: FieldProps & { control: (attributes: ControlAttributes) => ComponentChildren }) {
  const id = useId();
  return (
    <div class="field">
      <label for={id}>{label}</label>
      {control({ id, "aria-describedby": hint && `${id}-hint` })}
      {hint && <small id={`${id}-hint`}>{hint}</small>}
    </div>
  );
}

export function InputField({ label, hint, ...props }: FieldProps & ComponentProps<"input">) {
  return (
    <Field
      label={label}
      hint={hint}
      control={(attributes) => (
        <input
          autocomplete="off"
          autocapitalize="off"
          spellcheck={false}
          {...attributes}
          {...props}
        />
      )}
    />
  );
}

export function TextField({ label, hint, ...props }: FieldProps & ComponentProps<"textarea">) {
  return (
    <Field
      label={label}
      hint={hint}
      control={(attributes) => (
        <textarea
          rows={5}
          autocomplete="off"
          autocapitalize="off"
          spellcheck={false}
          {...attributes}
          {...props}
        />
      )}
    />
  );
}

export function SelectField({ label, hint, ...props }: FieldProps & ComponentProps<"select">) {
  return (
    <Field
      label={label}
      hint={hint}
      control={(attributes) => <select {...attributes} {...props} />}
    />
  );
}

export function Checkbox({ label, ...props }: { label: string } & ComponentProps<"input">) {
  return (
    <label class="checkbox">
      <input type="checkbox" {...props} />
      {label}
    </label>
  );
}

interface ValueProps {
  label: string;
  value: string;
  onChange: (value: string) => void;
}

export function SearchInput({ label, value, onChange }: ValueProps) {
  return (
    <div class="search-input">
      <SearchIcon />
      <input
        type="search"
        aria-label={label}
        placeholder={label}
        value={value}
        onInput={(event) => onChange(event.currentTarget.value)}
      />
    </div>
  );
}

/** A drop-down list for toolbars, without a visible label. */
export function Select({
  label,
  value,
  onChange,
  children,
}: ValueProps & { children: ComponentChildren }) {
  return (
    <select
      aria-label={label}
      value={value}
      onChange={(event) => onChange(event.currentTarget.value)}
    >
      {children}
    </select>
  );
}

/** Like `useState`, for a value in the URL's query string. */
export function useUrlState(name: string, fallback = ""): [string, (value: string) => void] {
  useSearchParams(); // Renders again when the query string changes.
  const set = (value: string) => {
    const url = new URL(location.href);
    if (value === fallback) url.searchParams.delete(name);
    else url.searchParams.set(name, value);
    navigate(url, { replace: true });
  };
  return [new URLSearchParams(location.search).get(name) ?? fallback, set];
}
