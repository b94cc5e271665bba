import{b as o,c as r}from"/assets/chunk-KL4BGIT2.js";import"/assets/chunk-T7GYPTHX.js";import"/assets/chunk-MTKUYUWZ.js";export{r as Patch,o as SourceChange};
