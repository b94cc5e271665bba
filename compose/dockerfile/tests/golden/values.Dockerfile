FROM debian
ENV A="${A:?it needs a value}"
