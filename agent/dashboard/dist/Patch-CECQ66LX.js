import{b as o,c as r}from"/assets/chunk-5UEV37I6.js";import"/assets/chunk-ATDSNSJQ.js";import"/assets/chunk-ZGILT6OC.js";export{r as Patch,o as SourceChange};
