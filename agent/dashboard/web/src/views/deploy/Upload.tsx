import { FolderUpIcon, UploadIcon } from "lucide-preact";
import { useRef } from "preact/hooks";
import { Button } from "@/ui/Button";

/** Opens the browser's picker for several files, or for a directory. */
export function UploadButton({
  directory,
  onSelect,
}: {
  directory?: boolean;
  onSelect: (files: File[]) => void;
}) {
  const input = useRef<HTMLInputElement>(null);
  return (
    <>
      <Button
        variant="quiet"
        icon={directory ? FolderUpIcon : UploadIcon}
        onClick={() => input.current?.click()}
      >
        {directory ? "Upload directory" : "Upload files"}
      </Button>
      <input
        ref={input}
        type="file"
        hidden
        multiple
        {...{ webkitdirectory: directory }}
        onChange={({ currentTarget }) => {
          onSelect([...(currentTarget.files ?? [])]);
          // Otherwise, selecting the same file again would send no event.
          currentTarget.value = "";
        }}
      />
    </>
  );
}
