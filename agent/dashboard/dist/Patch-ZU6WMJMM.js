import{b as o,c as r}from"/assets/chunk-33EY3AGE.js";import"/assets/chunk-KQXUKIIX.js";import"/assets/chunk-FMO3XYYU.js";export{r as Patch,o as SourceChange};
