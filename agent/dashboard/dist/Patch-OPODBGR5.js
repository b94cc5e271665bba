import{b as o,c as r}from"/assets/chunk-5NUHLS6F.js";import"/assets/chunk-UYNOALTA.js";import"/assets/chunk-SLTVI2LC.js";export{r as Patch,o as SourceChange};
